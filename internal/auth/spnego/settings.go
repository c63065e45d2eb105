package spnego

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"time"
	"unicode"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

// defaultKeytab is where every Kerberos has it.
const defaultKeytab = "/etc/krb5.keytab"

var optionKeys = []string{"keytab", "realm", "strip_realm", "replay", "weak", "unavailable", "cookie", "pac_groups"}

// unsupportedKeys are keys of other back ends that have no meaning here.
var unsupportedKeys = []string{"cache", "negative", "stale_if_error", "timeout"}

// newBackend reads SERVICE@HOST,KEY=VALUE... and the keytab.
func newBackend(args string, local *LocalReplayCache, shared Replays) (*Backend, error) {
	name, rest, _ := strings.Cut(args, ",")
	if strings.Contains(name, "=") {
		name, rest = "", args
	}
	opts, err := auth.ParseKeyValues(rest, ',', optionKeys...)
	if err != nil {
		return nil, err
	}
	b := &Backend{
		Common:         auth.Common{StripHeader: true, ThrottleOff: true, PanicRejects: true},
		acceptor:       acceptor{crypto: gokrb5Crypto{}, skew: maxClockSkew},
		replays:        local,
		shared:         shared,
		usage:          &local.usage,
		principalQuota: maxReplayEntries / principalQuotaDivisor,
		cpuSlots:       make(chan struct{}, runtime.GOMAXPROCS(0)),
	}
	if shared != nil {
		b.principalQuota = maxClusterReplayEntries / principalQuotaDivisor
	}
	if b.service, err = parseServiceName(name); err != nil {
		return nil, err
	}
	if err := errors.Join(b.parseCommonOptions(opts), b.parseOptions(opts)); err != nil {
		return nil, err
	}
	path := keytabPath(opts)
	b.keytab = router.Watch(path, func(text []byte) (serviceKeys, error) { return loadServiceKeys(path, text, b.service, b.weak) })
	if _, err := b.keytab.Value(); err != nil {
		return nil, fmt.Errorf("keytab: %w", err)
	}
	return b, nil
}

// parseServiceName reads SERVICE or SERVICE@HOST; nothing is HTTP.
func parseServiceName(text string) (serviceName, error) {
	name, host, at := strings.Cut(text, "@")
	s := serviceName{cmp.Or(name, "HTTP"), host}
	switch {
	case strings.Contains(text, "${"):
		return s, fmt.Errorf("%q has a variable in it, which a client could write: leave out @HOST, then every host of the keytab counts", text)
	case at && (name == "" || host == ""), strings.ContainsAny(text, "/ "), strings.Contains(host, "@"), strings.ContainsFunc(text, unicode.IsControl):
		return s, fmt.Errorf("%q is no SERVICE@HOST, such as HTTP@www.example.org", text)
	}
	return s, nil
}

// parseCommonOptions reads those keys that every back end has and that make sense here. Nobody can guess a ticket, and
// machines of Windows that have none present NTLM with each request: such failures are not counted unless asked for.
func (b *Backend) parseCommonOptions(opts map[string]string) error {
	for _, key := range unsupportedKeys {
		if _, ok := opts[key]; ok {
			return fmt.Errorf("%s= has no meaning here: a ticket is looked at each time, and nothing is waited for", key)
		}
	}
	throttled := false
	err := errors.Join(auth.ParseBoolOption(opts, "strip", &b.StripHeader), auth.ParseBoolOption(opts, "throttle", &throttled))
	b.ThrottleOff = !throttled
	return err
}

func (b *Backend) parseOptions(opts map[string]string) error {
	b.realm = opts["realm"]
	err := errors.Join(
		auth.ParseBoolOption(opts, "strip_realm", &b.stripRealm),
		auth.ParseDurationOption(opts, "replay", &b.skew),
		auth.ParseDurationOption(opts, "cookie", &b.Cookie),
		auth.ParseBoolOption(opts, "pac_groups", &b.pacGroups),
		b.parseWeak(opts),
		b.parseUnavailable(opts),
	)
	switch {
	case err != nil:
		return err
	case b.skew < time.Second || b.skew > maxClockSkew:
		return fmt.Errorf("replay=%s: it is how many seconds a token counts, from 1 to %d", opts["replay"], maxClockSkew/time.Second)
	case b.stripRealm && b.realm == "":
		return errors.New("strip_realm= needs realm=: with several realms alice of one would be alice of another")
	}
	return nil
}

func (b *Backend) parseWeak(opts map[string]string) error {
	text, ok := opts["weak"]
	if !ok {
		return nil
	}
	for _, name := range strings.Split(text, "|") {
		if !slices.Contains([]string{"rc4", "des3"}, name) {
			return fmt.Errorf("weak=%s: it is rc4, des3, or rc4|des3; DES alone never counts", text)
		}
		b.weak = append(b.weak, name)
	}
	return nil
}

// parseUnavailable reads what holds where no majority of the nodes can say whether a token was there before.
func (b *Backend) parseUnavailable(opts map[string]string) error {
	switch text := opts["unavailable"]; text {
	case "", "closed":
	case "local":
		b.localFallback = true
	default:
		return fmt.Errorf("unavailable=%s: it is closed, or local", text)
	}
	return nil
}

// keytabPath is keytab=, or where Kerberos looks for it.
func keytabPath(opts map[string]string) string {
	if path, ok := opts["keytab"]; ok {
		return path
	}
	return cmp.Or(strings.TrimPrefix(os.Getenv("KRB5_KTNAME"), "FILE:"), defaultKeytab)
}
