package ldap

import (
	"fmt"
	"slices"
	"strings"
	"unicode"

	goldap "github.com/go-ldap/ldap/v3"
)

// mostGroups is how many groups of one user are read. A user with more cannot log in: half of them would be
// taken for all.
const mostGroups = 1000

// groups says where the groups of a user stand: in entries of their own below base, or, without a base, in the
// attribute attr of the user's entry. Without either there are none.
type groups struct {
	base   string
	filter string       // which of them are the user's: {dn} and {user} stand for who that is
	attr   string       // holds a group's name
	need   []string     // as group= has them: names, and with a comma DNs
	needDN []*goldap.DN // those
}

// group is one that a user is in.
type group struct {
	name string
	dn   *goldap.DN // nil: it has none
}

// of gives the user's groups, in the directory's order.
func (g *groups) of(c *link, user *goldap.Entry, name string) (all []group, err error) {
	if g.base == "" {
		for _, value := range user.GetEqualFoldAttributeValues(g.attr) {
			all = append(all, groupOf(value))
		}
		return all, nil
	}
	filter := g.filled(user.DN, name)
	found, err := c.Search(goldap.NewSearchRequest(g.base, goldap.ScopeWholeSubtree, goldap.NeverDerefAliases, mostGroups, seconds(patience), false, filter, []string{g.attr}, nil))
	if err != nil {
		return nil, fmt.Errorf("search for groups below %s: %w", g.base, err)
	}
	for _, e := range found.Entries {
		one := groupOf(e.DN)
		one.name = e.GetEqualFoldAttributeValue(g.attr) // further ones are other names of the same group
		all = append(all, one)
	}
	return all, nil
}

func (g *groups) filled(dn, user string) string {
	return strings.NewReplacer("{dn}", goldap.EscapeFilter(dn), "{user}", goldap.EscapeFilter(user)).Replace(g.filter)
}

// groupOf reads a value of a user's entry: a DN, as memberOf has them, stands for the value it begins with.
func groupOf(value string) group {
	if dn, err := goldap.ParseDN(value); err == nil && len(dn.RDNs) > 0 {
		return group{dn.RDNs[0].Attributes[0].Value, dn}
	}
	return group{name: value}
}

// namesOf are for REMOTE_GROUPS. One with a comma would look like two there, and one with a control character like the
// end of a line: neither is a name of anything.
func namesOf(groups []group) (all []string) {
	for _, g := range groups {
		if g.name != "" && !strings.Contains(g.name, ",") && !strings.ContainsFunc(g.name, unicode.IsControl) {
			all = append(all, g.name)
		}
	}
	return all
}

// let says whether a user of these groups may come in.
func (g *groups) let(of []group) bool {
	return len(g.need) == 0 ||
		slices.ContainsFunc(namesOf(of), func(name string) bool { return slices.Contains(g.need, name) }) ||
		slices.ContainsFunc(of, func(one group) bool { return one.dn != nil && slices.ContainsFunc(g.needDN, one.dn.EqualFold) })
}
