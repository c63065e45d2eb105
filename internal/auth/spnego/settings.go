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

var known = []string{"keytab", "realm", "strip_realm", "replay", "weak", "unavailable", "cookie", "pac_groups"}

// needless are keys of other back ends that have no meaning here.
var needless = []string{"cache", "negative", "stale_if_error", "timeout"}

// newBackend reads SERVICE@HOST,KEY=VALUE... and the keytab.
func newBackend(args string, own *Memory, shared Replays) (*Backend, error) {
	name, rest, _ := strings.Cut(args, ",")
	if strings.Contains(name, "=") {
		name, rest = "", args
	}
	said, err := auth.Keys(rest, ',', known...)
	if err != nil {
		return nil, err
	}
	b := &Backend{
		Common:   auth.Common{Strip: true, ThrottleOff: true, PanicRejects: true},
		acceptor: acceptor{lib: gokrb5{}, skew: longestSkew},
		replays:  own,
		shared:   shared,
		owners:   &own.owners,
		share:    mostMarks / ofOne,
		turns:    make(chan struct{}, runtime.GOMAXPROCS(0)),
	}
	if shared != nil {
		b.share = clusterMarks / ofOne
	}
	if b.service, err = readService(name); err != nil {
		return nil, err
	}
	if err := errors.Join(b.readCommon(said), b.read(said)); err != nil {
		return nil, err
	}
	path := keytabPath(said)
	b.keytab = router.Watch(path, func(text []byte) (ring, error) { return readRing(path, text, b.service, b.weak) })
	if _, err := b.keytab.Value(); err != nil {
		return nil, fmt.Errorf("keytab: %w", err)
	}
	return b, nil
}

// readService reads SERVICE or SERVICE@HOST; nothing is HTTP.
func readService(text string) (service, error) {
	name, host, at := strings.Cut(text, "@")
	s := service{cmp.Or(name, "HTTP"), host}
	switch {
	case strings.Contains(text, "${"):
		return s, fmt.Errorf("%q has a variable in it, which a client could write: leave out @HOST, then every host of the keytab counts", text)
	case at && (name == "" || host == ""), strings.ContainsAny(text, "/ "), strings.Contains(host, "@"), strings.ContainsFunc(text, unicode.IsControl):
		return s, fmt.Errorf("%q is no SERVICE@HOST, such as HTTP@www.example.org", text)
	}
	return s, nil
}

// readCommon reads those keys that every back end has and that make sense here. Nobody can guess a ticket, and
// machines of Windows that have none present NTLM with each request: such failures are not counted unless asked for.
func (b *Backend) readCommon(said map[string]string) error {
	for _, key := range needless {
		if _, ok := said[key]; ok {
			return fmt.Errorf("%s= has no meaning here: a ticket is looked at each time, and nothing is waited for", key)
		}
	}
	throttled := false
	err := errors.Join(auth.Switch(said, "strip", &b.Strip), auth.Switch(said, "throttle", &throttled))
	b.ThrottleOff = !throttled
	return err
}

func (b *Backend) read(said map[string]string) error {
	b.realm = said["realm"]
	err := errors.Join(
		auth.Switch(said, "strip_realm", &b.stripRealm),
		auth.Seconds(said, "replay", &b.skew),
		auth.Seconds(said, "cookie", &b.Cookie),
		auth.Switch(said, "pac_groups", &b.groups),
		b.readWeak(said),
		b.readUnavailable(said),
	)
	switch {
	case err != nil:
		return err
	case b.skew < time.Second || b.skew > longestSkew:
		return fmt.Errorf("replay=%s: it is how many seconds a token counts, from 1 to %d", said["replay"], longestSkew/time.Second)
	case b.stripRealm && b.realm == "":
		return errors.New("strip_realm= needs realm=: with several realms alice of one would be alice of another")
	}
	return nil
}

func (b *Backend) readWeak(said map[string]string) error {
	text, ok := said["weak"]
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

// readUnavailable reads what holds where no majority of the nodes can say whether a token was there before.
func (b *Backend) readUnavailable(said map[string]string) error {
	switch text := said["unavailable"]; text {
	case "", "closed":
	case "local":
		b.open = true
	default:
		return fmt.Errorf("unavailable=%s: it is closed, or local", text)
	}
	return nil
}

// keytabPath is keytab=, or where Kerberos looks for it.
func keytabPath(said map[string]string) string {
	if path, ok := said["keytab"]; ok {
		return path
	}
	return cmp.Or(strings.TrimPrefix(os.Getenv("KRB5_KTNAME"), "FILE:"), defaultKeytab)
}
