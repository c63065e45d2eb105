package router

// RuleKind is the type of test that decides whether a rule's action runs.
type Kind int

// The rule kinds, each with the option that produces it in the route chain.
const (
	Match  Kind = iota // route: Subject matches the regular expression Test
	If                 // route-if: the condition Test ("name:arguments") is true
	IfNot              // route-if-not: the condition Test is false
	Run                // route-run: the action always runs
	Label              // route-label: a goto target named Test, with no action
	Status             // response-route-status and similar: the response status equals Test
)

// Rule is one routing rule from the configuration, before it is compiled.
type Rule struct {
	Table   string // the rule chain: route, error-route, response-route or final-route
	Kind    Kind
	Subject string // for KindMatch: host, uri, qs, remote-addr, user-agent, remote-user, referer, or "" for PATH_INFO
	Test    string // regular expression, condition, label or status, depending on Kind
	Action  string // "name:arguments"
	Where   string // file:line, for messages
}

// option returns the name of the configuration option that defines the rule, such as "route-if".
func (u Rule) option() string {
	switch u.Kind {
	case If:
		return u.Table + "-if"
	case IfNot:
		return u.Table + "-if-not"
	case Run:
		return u.Table + "-run"
	case Label:
		return u.Table + "-label"
	case Status:
		return u.Table + "-status"
	}
	if u.Subject != "" {
		return u.Table + "-" + u.Subject
	}
	return u.Table
}
