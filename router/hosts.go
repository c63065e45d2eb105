package router

import (
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"net/netip"
	"path"
	"slices"
	"strings"
)

// hostsAccess builds access:action=hosts,daemon=uwsgi, which checks the client address against the TCP Wrappers files
// hosts.allow and hosts.deny (hosts_access(5)). If a file has invalid or unsupported syntax, all clients are rejected.
func hostsAccess(args string, s *RuleScope) (Action, error) {
	keys, err := s.ParseArgs(args, "action", "daemon", "addr", "allow", "deny")
	if err != nil {
		return nil, err
	}

	orElse := func(key, otherwise string) string {
		if keys[key] == "" {
			return otherwise
		}
		return keys[key]
	}

	if action := orElse("action", "hosts"); action != "hosts" {
		return nil, fmt.Errorf("action=%s: only action=hosts is supported, as in uWSGI; to allow a single network, "+
			"use route-if-not = ipv4in:${REMOTE_ADDR};10.0.0.0/8 return:403", action)
	}

	s.access = accessDeny
	daemon := orElse("daemon", "uwsgi")
	addr := s.ParseTemplate(orElse("addr", "${REMOTE_ADDR}"))
	allow := WatchFile(orElse("allow", "/etc/hosts.allow"), parseHosts)
	deny := WatchFile(orElse("deny", "/etc/hosts.deny"), parseHosts)
	for _, file := range []*WatchedFile[hostsFile]{allow, deny} {
		if _, err := loadHostsRules(file); err != nil {
			return nil, err
		}
	}

	return func(r *Request) Verdict {
		pass, err := hostAllowed(allow, deny, daemon, addr.Expand(r))
		switch {
		case err != nil:
			return r.Fail(fmt.Errorf("access: %w", err))
		case pass:
			return Next
		}
		r.StartResponse(http.StatusForbidden, "")
		r.Header()["Content-Type"] = textPlain
		r.WriteString("Forbidden") // a write error means that the client disconnected
		return Break
	}, nil
}

// loadHostsRules returns the current rules of a hosts file. A missing file has no rules.
func loadHostsRules(w *WatchedFile[hostsFile]) (hostsFile, error) {
	file, err := w.Value()
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("%s: %w", w.path, err)
	}
	return file, nil
}

// hostAllowed reports whether the client at addr may connect. The first matching line decides, starting with
// hosts.allow; if no line matches, the client is allowed. ::ffff:10.0.0.1 also matches as 10.0.0.1, because reverse
// proxies may send IPv4-mapped addresses.
func hostAllowed(allow, deny *WatchedFile[hostsFile], daemon, addr string) (bool, error) {
	plain := addr
	if parsed, err := netip.ParseAddr(addr); err == nil {
		plain = parsed.Unmap().String()
	}

	for _, file := range []*WatchedFile[hostsFile]{allow, deny} {
		rules, err := loadHostsRules(file)
		if err != nil {
			return false, err
		}

		for _, rule := range rules {
			if rule.daemons.matches(func(item string) bool { return wordMatch(item, daemon) }) &&
				rule.clients.matches(func(item string) bool { return clientMatch(item, addr) || clientMatch(item, plain) }) {
				if rule.option != "" {
					return rule.option == "allow", nil
				}
				return file == allow, nil
			}
		}
	}
	return true, nil
}

// hostsFile is a parsed hosts.allow or hosts.deny file.
type hostsFile []hostsRule

type hostsRule struct {
	daemons, clients hostsList
	option           string // "allow" or "deny" overrides the file's default; may be empty
}

// hostsList is a list of daemon or client patterns, with an optional EXCEPT list.
type hostsList struct {
	items  []string
	except *hostsList
}

func (l *hostsList) matches(match func(item string) bool) bool {
	return slices.ContainsFunc(l.items, match) && (l.except == nil || !l.except.matches(match))
}

// parseHosts parses hosts.allow or hosts.deny. An unsupported line is an error rather than skipped, because it might be
// the line that denies a client.
func parseHosts(text []byte) (hostsFile, error) {
	var file hostsFile
	var errs []error
	n := 0
	first := 0
	long := ""
	for line := range strings.Lines(string(text)) {
		n++
		if long == "" {
			first = n
		}

		line = strings.TrimRight(line, "\r\n")
		if more, ok := strings.CutSuffix(line, `\`); ok {
			long += more
			continue
		}

		line = strings.TrimSpace(long + line)
		long = ""
		if line == "" || strings.HasPrefix(line, "#") {
			continue
		}

		rule, err := parseHostsRule(line)
		if err != nil {
			errs = append(errs, fmt.Errorf("line %d: %w", first, err))
		}
		file = append(file, rule)
	}

	if long != "" {
		errs = append(errs, fmt.Errorf("line %d: unexpected end of file after backslash", first))
	}
	return file, errors.Join(errs...)
}

func parseHostsRule(line string) (hostsRule, error) {
	fields := splitHostsFields(line)
	if len(fields) < 2 {
		return hostsRule{}, fmt.Errorf("%q has no colon; expected DAEMONS : CLIENTS", line)
	}

	var rule hostsRule
	var err error
	rule.daemons, err = parseHostsList(fields[0], checkDaemon)
	if err != nil {
		return rule, err
	}

	rule.clients, err = parseHostsList(fields[1], checkClient)
	if err != nil {
		return rule, err
	}

	for _, option := range fields[2:] {
		switch word, _, _ := strings.Cut(strings.TrimSpace(option), " "); strings.ToLower(word) {
		case "allow", "deny":
			rule.option = strings.ToLower(word)
		case "severity", "keepalive", "linger", "rfc931", "nice": // ignored: these do not affect access
		default:
			return rule, fmt.Errorf("unsupported option %q; use allow or deny", word)
		}
	}
	return rule, nil
}

// splitHostsFields splits a line at colons, except inside the brackets that enclose IPv6 addresses.
func splitHostsFields(line string) (fields []string) {
	start, depth := 0, 0
	for i := range len(line) {
		switch line[i] {
		case '[':
			depth++
		case ']':
			depth--
		case ':':
			if depth <= 0 {
				fields = append(fields, line[start:i])
				start = i + 1
			}
		}
	}
	return append(fields, line[start:])
}

func parseHostsList(text string, check func(item string) error) (hostsList, error) {
	var list hostsList
	words := strings.FieldsFunc(text, func(c rune) bool { return c == ' ' || c == '\t' || c == ',' })
	for i, word := range words {
		if word == "EXCEPT" {
			rest, err := parseHostsList(strings.Join(words[i+1:], " "), check)
			list.except = &rest
			return list, err
		}
		if err := check(word); err != nil {
			return list, err
		}
		list.items = append(list.items, word)
	}

	if len(list.items) == 0 {
		return list, errors.New("empty daemon or client list")
	}
	return list, nil
}

func checkDaemon(item string) error {
	if strings.ContainsAny(item, "@/") {
		return fmt.Errorf("%q: daemon patterns with @ or / are not supported", item)
	}
	return nil
}

func checkClient(item string) error {
	_, host := splitUser(item)
	switch {
	case strings.HasPrefix(host, "@"):
		return fmt.Errorf("%q: netgroups are not supported", item)
	case strings.HasPrefix(host, "/"):
		return fmt.Errorf("%q: client list files are not supported; list the clients inline", item)
	case strings.Contains(host, "/"):
		if _, _, ok := parseMasked(host); !ok {
			return fmt.Errorf("%q is not a network", item)
		}
	case strings.HasPrefix(host, "["):
		if _, err := netip.ParseAddr(strings.Trim(host, "[]")); err != nil {
			return fmt.Errorf("%q is not an address", item)
		}
	}
	return nil
}

// splitUser splits a USER@HOST client pattern. cohort never looks up the client's user name.
func splitUser(item string) (user, host string) {
	if len(item) > 1 {
		if at := strings.IndexByte(item[1:], '@'); at >= 0 {
			return item[:at+1], item[at+2:]
		}
	}
	return "", item
}

// unknown is the TCP Wrappers placeholder for a name that was not looked up. As in uWSGI, only addresses are matched.
const unknown = "unknown"

func clientMatch(item, addr string) bool {
	user, host := splitUser(item)
	if user != "" && !wordMatch(user, unknown) {
		return false
	}

	switch {
	case strings.EqualFold(host, "LOCAL"), strings.EqualFold(host, "KNOWN"), strings.EqualFold(host, "PARANOID"):
		return false // these patterns require a host name
	case strings.Contains(host, "/"):
		network, mask, ok := parseMasked(host)
		return ok && network.matches(mask, addr)
	case strings.HasPrefix(host, "["):
		want, err := netip.ParseAddr(strings.Trim(host, "[]"))
		got, gotErr := netip.ParseAddr(addr)
		return err == nil && gotErr == nil && want == got.WithZone("")
	}
	return wordMatch(host, unknown) || wordMatch(host, addr)
}

// wordMatch matches a hosts_access(5) pattern against a name or address.
func wordMatch(item, text string) bool {
	item = strings.ToLower(item)
	text = strings.ToLower(text)
	switch {
	case strings.ContainsAny(item, "*?"):
		is, err := path.Match(strings.NewReplacer(`\`, `\\`, "[", `\[`).Replace(item), text)
		return err == nil && is
	case strings.HasPrefix(item, "."):
		return len(text) > len(item) && strings.HasSuffix(text, item)
	case item == "all":
		return true
	case item == "known":
		return text != unknown
	case strings.HasSuffix(item, "."):
		return strings.HasPrefix(text, item)
	}
	return item == text
}

// networkAddr is the address part of a network/mask pattern.
type networkAddr netip.Addr

// parseMasked parses a network in the form 10.0.0.0/255.0.0.0, 10.0.0.0/8 or [fe80::]/10.
func parseMasked(item string) (network networkAddr, mask netip.Addr, ok bool) {
	base, bits, _ := strings.Cut(item, "/")
	addr, err := netip.ParseAddr(strings.Trim(base, "[]"))
	if err != nil {
		return networkAddr{}, netip.Addr{}, false
	}

	if dotted, err := netip.ParseAddr(bits); err == nil {
		return networkAddr(addr), dotted, addr.Is4() && dotted.Is4()
	}

	prefix, err := netip.ParsePrefix(addr.String() + "/" + bits)
	if err != nil {
		return networkAddr{}, netip.Addr{}, false
	}

	ones := make([]byte, addr.BitLen()/8)
	for i := range prefix.Bits() {
		ones[i/8] |= 0x80 >> (i % 8)
	}
	mask, ok = netip.AddrFromSlice(ones)
	return networkAddr(addr), mask, ok
}

func (a networkAddr) matches(mask netip.Addr, text string) bool {
	addr, err := netip.ParseAddr(text)
	network := netip.Addr(a)
	if err != nil || addr.BitLen() != network.BitLen() {
		return false
	}

	got := addr.AsSlice()
	want := network.AsSlice()
	ones := mask.AsSlice()
	for i := range ones {
		if got[i]&ones[i] != want[i] {
			return false
		}
	}
	return true
}
