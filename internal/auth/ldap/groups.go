package ldap

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	goldap "github.com/go-ldap/ldap/v3"
)

// maxGroups is how many groups of one user are read. A user with more cannot log in: half of them would be
// taken for all.
const maxGroups = 1000

// groupConfig says where the groups of a user stand: in entries of their own below base, or, without a base, in the
// attribute attr of the user's entry. Without either there are none.
type groupConfig struct {
	base        string
	filter      string       // which of them are the user's: {dn} and {user} stand for who that is
	attr        string       // holds a group's name
	required    []string     // as group= has them: names, and with a comma DNs
	requiredDNs []*goldap.DN // those
}

// group is one that a user is in.
type group struct {
	name string
	dn   *goldap.DN // nil: it has none
}

// lookup gives the user's groups, in the directory's order.
func (g *groupConfig) lookup(c *searchConn, user *goldap.Entry, name string) (all []group, err error) {
	if g.base == "" {
		for _, value := range user.GetEqualFoldAttributeValues(g.attr) {
			all = append(all, parseGroup(value))
		}
		return all, nil
	}
	filter := g.expandFilter(user.DN, name)
	found, err := c.Search(goldap.NewSearchRequest(g.base, goldap.ScopeWholeSubtree, goldap.NeverDerefAliases, maxGroups, seconds(serverTimeout), false, filter, []string{g.attr}, nil))
	if err != nil {
		return nil, fmt.Errorf("search for groups below %s: %w", g.base, err)
	}
	for _, e := range found.Entries {
		one := parseGroup(e.DN)
		one.name = e.GetEqualFoldAttributeValue(g.attr) // further ones are other names of the same group
		all = append(all, one)
	}
	return all, nil
}

func (g *groupConfig) expandFilter(dn, user string) string {
	return strings.NewReplacer("{dn}", goldap.EscapeFilter(dn), "{user}", goldap.EscapeFilter(user)).Replace(g.filter)
}

// parseGroup reads a value of a user's entry: a DN, as memberOf has them, stands for the value it begins with.
func parseGroup(value string) group {
	if dn, err := goldap.ParseDN(value); err == nil && len(dn.RDNs) > 0 {
		return group{dn.RDNs[0].Attributes[0].Value, dn}
	}
	return group{name: value}
}

// groupNames are for REMOTE_GROUPS. One with a comma would look like two there, and one with a control character like the
// end of a line: neither is a name of anything.
func groupNames(groups []group) (all []string) {
	for _, g := range groups {
		if g.name != "" && !strings.Contains(g.name, ",") && !strings.ContainsFunc(g.name, unicode.IsControl) {
			all = append(all, g.name)
		}
	}
	return all
}

// allows says whether a user of these groups may come in.
func (g *groupConfig) allows(memberOf []group) bool {
	return len(g.required) == 0 ||
		slices.ContainsFunc(groupNames(memberOf), func(name string) bool { return slices.Contains(g.required, name) }) ||
		slices.ContainsFunc(memberOf, func(one group) bool { return one.dn != nil && slices.ContainsFunc(g.requiredDNs, one.dn.EqualFold) })
}
