package ldap

import (
	"strings"
	"testing"
	"unicode/utf8"

	ber "github.com/go-asn1-ber/asn1-ber"
	goldap "github.com/go-ldap/ldap/v3"
)

// hostileNames are user names that attempt LDAP filter injection or impersonation.
var hostileNames = []string{"alice", "*", "al*", "*)(uid=alice", "alice)(|(uid=*", `\2a`, `back\slash`, "we*ird(1)", "jürgen", "", "\x00", "a\x00b", " alice ", "(", ")", "&|!"}

// equalityValue returns VALUE from a filter of the form (&(uid=VALUE)(objectClass=*)). It fails the test for any other
// form.
func equalityValue(t *testing.T, filter string) string {
	t.Helper()
	p, err := goldap.CompileFilter(filter)
	if err != nil {
		t.Fatalf("the filter %q: %v", filter, err)
	}
	if p.Tag != goldap.FilterAnd || len(p.Children) != 2 {
		t.Fatalf("the filter %q changed structure: %d conditions", filter, len(p.Children))
	}

	first, second := p.Children[0], p.Children[1]
	if first.Tag != goldap.FilterEqualityMatch || len(first.Children) != 2 || octets(first.Children[0]) != "uid" {
		t.Fatalf("the filter %q is not an equality match on uid", filter)
	}
	if second.Tag != goldap.FilterPresent {
		t.Fatalf("the filter %q lost its second condition", filter)
	}
	return octets(first.Children[1])
}

func octets(p *ber.Packet) string { return p.Data.String() }

// For any user name, the search filter must match exactly that name.
func FuzzFilter(f *testing.F) {
	for _, name := range hostileNames {
		f.Add(name)
	}
	d := &ldapBackend{attr: "uid", filter: "(objectClass=*)"}
	f.Fuzz(func(t *testing.T, username string) {
		if !utf8.ValidString(username) { // Authenticate rejects such names earlier
			return
		}
		if got := equalityValue(t, d.userFilter(username)); got != username {
			t.Errorf("user name is %q, but the filter matches %q", username, got)
		}
	})
}

// The user name and DN must also be escaped in groupfilter=.
func FuzzGroupFilter(f *testing.F) {
	for _, name := range hostileNames {
		f.Add(name, "uid="+name+",ou=people")
	}

	f.Fuzz(func(t *testing.T, user, dn string) {
		if !utf8.ValidString(user) || !utf8.ValidString(dn) {
			return
		}

		for with, want := range map[string]string{"{user}": user, "{dn}": dn} {
			g := &groupConfig{filter: "(&(uid=" + with + ")(objectClass=*))"}
			if got := equalityValue(t, g.expandFilter(dn, user)); got != want {
				t.Errorf("%s is %q, but the filter matches %q", with, want, got)
			}
		}
	})
}

// A group value from the directory must never yield a name with a comma or a line break.
func FuzzGroups(f *testing.F) {
	f.Add("cn=staff,ou=groups,dc=example")
	f.Add("cn=x\\,admins,ou=groups")
	f.Add("staff")
	f.Add("cn=#0403,")
	f.Fuzz(func(t *testing.T, value string) {
		for _, name := range groupNames([]group{parseGroup(value), {name: value}}) {
			if name == "" || strings.ContainsAny(name, ",\r\n\x00") {
				t.Errorf("%q is the group %q", value, name)
			}
		}
	})
}
