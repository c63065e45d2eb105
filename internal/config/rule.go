package config

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cohortd/cohort/internal/auth"
	"github.com/cohortd/cohort/router"
)

// ruleParser parses the options for routing rules, response headers and request logging.
type ruleParser struct {
	*parserState
}

// routeSubjects are what the regular expression of a rule can be held against, beside PATH_INFO.
var routeSubjects = []struct{ name, help string }{
	{"host", "Host header, with its port"},
	{"uri", "REQUEST_URI"},
	{"qs", "query string"},
	{"remote-addr", "address of the client"},
	{"user-agent", "User-Agent header"},
	{"remote-user", "REMOTE_USER"},
	{"referer", "Referer header"},
}

// options makes the rows of the four tables of rules.
func (p *ruleParser) options() []option {
	var rows []option
	for _, t := range []struct{ name, when string }{
		{"route", "after the request is read"},
		{"error-route", "when the status is known"},
		{"response-route", "before the headers are sent"},
		{"final-route", "after the response was sent"},
	} {
		add := func(suffix, help string, set func(entry) error) {
			rows = append(rows, option{name: t.name + suffix, help: help, group: groupRules, kind: kindList, set: set})
		}
		add("", fmt.Sprintf("REGEX ACTION:ARGS: %s, if the path matches", t.when), p.matchRule(t.name, ""))
		for _, s := range routeSubjects {
			add("-"+s.name, fmt.Sprintf("REGEX ACTION:ARGS: the same with the %s", s.help), p.matchRule(t.name, s.name))
		}
		add("-if", "CONDITION:ARGS ACTION:ARGS: the same if the condition holds", p.conditionRule(t.name, router.If))
		add("-if-not", "CONDITION:ARGS ACTION:ARGS: the same if it does not hold", p.conditionRule(t.name, router.IfNot))
		if t.name != "route" {
			add("-status", "NNN ACTION:ARGS: the same if the status is NNN", p.statusRule(t.name))
		}
		add("-run", "ACTION:ARGS: the same always", p.runRule(t.name))
		add("-label", "NAME: a place that goto:NAME goes on from", p.labelRule(t.name))
	}
	return append(rows, p.responseOptions()...)
}

// responseOptions makes the rows of what belongs to rules and is none: heads, log lines, metrics, cached answers.
func (p *ruleParser) responseOptions() []option {
	c := p.config
	return []option{
		{name: "add-header", help: "NAME:VALUE: send this header with every answer, after all others", group: groupRules, kind: kindList, set: p.setAddHeader},
		{name: "rem-header", aliases: []string{"del-header"}, help: "NAME: leave this header out of every answer, but where addheader: or add-header sets it", group: groupRules, kind: kindList, set: p.headerOption(router.DropHeader)},
		{name: "collect-header", aliases: []string{"response-header-collect"}, help: "HEADER VARIABLE: put this header of the answer into a variable before the response-route rules run", group: groupRules, kind: kindList, set: p.headerOption(router.CollectHeader)},
		{name: "pull-header", help: "HEADER VARIABLE: the same, and leave it out of the answer", group: groupRules, kind: kindList, set: p.headerOption(router.PullHeader)},
		{name: "log-format", aliases: []string{"logformat"}, help: "TEXT: log a line for each request, with %(method), %(uri), %(status), %(addr), %(msecs) and so on; %(NAME) is what logvar:NAME=VALUE set", group: groupRules, defaultText: "as uWSGI has it", template: true, set: p.setLogFormat},
		{name: "disable-logging", help: "log no lines for requests, but those that log-4xx and its sisters ask for", group: groupRules, kind: kindBool, set: setBool(&c.Router.LogOnly.Quiet)},
		{name: "log-4xx", help: "log those that are refused all the same", group: groupRules, kind: kindBool, set: setBool(&c.Router.LogOnly.Refused)},
		{name: "log-5xx", help: "log those that fail all the same", group: groupRules, kind: kindBool, set: setBool(&c.Router.LogOnly.Failed)},
		{name: "log-slow", help: "MILLISECONDS: log those that take so long all the same", group: groupRules, set: p.setLogSlow},
		{name: "log-zero", help: "log those whose answer has no body all the same", group: groupRules, kind: kindBool, set: setBool(&c.Router.LogOnly.Empty)},
		{name: "log-big", help: "SIZE: log those whose answer has so many bytes all the same", group: groupRules, set: setSize(&c.Router.LogOnly.Big, maxBodySize)},
		{name: "log-x-forwarded-for", help: "log the address that X-Forwarded-For says, which is the client's word unless a server in front sets it", group: groupRules, kind: kindBool, set: setBool(&c.Router.LogOnly.Forwarded)},
		{name: "http-path-info-no-decode-slashes", help: "leave %2f in PATH_INFO as it is, for applications that tell it from a slash; beside a login tests see a slash", group: groupRules, kind: kindBool, set: setBool(&c.Router.KeepSlashes)},
		{name: "auth-throttle", help: "ip=N/SECONDS,user=N/SECONDS,pair=N/SECONDS,ban=SECONDS,scope=cluster|node, or off: how many failed logins are borne from one address, of one user, and of one user from one address; see auth.md", group: groupRules, defaultText: auth.DefaultThrottle, set: p.setThrottle},
		{name: "error-page-403", help: "FILE: HTML for refusals that neither a rule nor a server behind has made; the first FILE that is there counts", group: groupRules, kind: kindList, set: p.setErrorPage(403)},
		{name: "error-page-404", help: "FILE: the same for what is not found", group: groupRules, kind: kindList, set: p.setErrorPage(404)},
		{name: "error-page-500", help: "FILE: the same for failures, which have 500 and all statuses above", group: groupRules, kind: kindList, set: p.setErrorPage(500)},
		{name: "metric", help: "name=NAME[,initial_value=N][,scope=cluster]: a number for metricinc: and its sisters, and ${metric[NAME]}; with scope=cluster all nodes have the same", group: groupRules, kind: kindList, set: p.setMetric},
		{name: "router-list", aliases: []string{"routers-list"}, help: "log what rules can name, at the start", group: groupRules, kind: kindBool, set: setBool(&c.Router.List)},
	}
}

func (p *ruleParser) setAddHeader(e entry) error {
	name, value, ok := strings.Cut(e.value, ":")
	if !ok {
		return errors.New("it needs NAME: VALUE")
	}
	return p.addHeaderOption(e, router.HeadOption{Kind: router.AddHeader, Name: name, Value: strings.TrimSpace(value)})
}

func (p *ruleParser) headerOption(kind router.HeadKind) func(entry) error {
	return func(e entry) error {
		name, variable := cutWord(e.value)
		return p.addHeaderOption(e, router.HeadOption{Kind: kind, Name: name, Value: variable})
	}
}

// addHeaderOption leaves it to the router to judge names.
func (p *ruleParser) addHeaderOption(e entry, o router.HeadOption) error {
	o.Where = e.position.String()
	p.config.Router.Head = append(p.config.Router.Head, o)
	return nil
}

func (p *ruleParser) setLogSlow(e entry) error {
	n, err := parseIntInRange(e.value, 1, 1<<31-1)
	p.config.Router.LogOnly.SlowerThan = time.Duration(n) * time.Millisecond
	return err
}

func (p *ruleParser) setLogFormat(e entry) error {
	p.config.Router.LogFormat, p.config.Router.LogWhere = e.value, e.position.String()
	return nil
}

func (p *ruleParser) setErrorPage(status int) func(entry) error {
	return func(e entry) error {
		p.config.Router.Pages = append(p.config.Router.Pages, router.ErrorPage{Status: status, File: e.value, Where: e.position.String()})
		return nil
	}
}

func (p *ruleParser) setThrottle(e entry) (err error) {
	p.config.Throttle, err = auth.ParseThrottle(e.value)
	return err
}

// setMetric takes what numbers of rules need. What uWSGI has beside that collects numbers of the server.
func (p *ruleParser) setMetric(e entry) error {
	pairs := []keyValue{{"name", e.value}} // metric = NAME
	if strings.ContainsAny(e.value, "=,") {
		var err error
		if pairs, err = parsePairs(e.value); err != nil {
			return err
		}
	}
	spec := router.MetricSpec{Where: e.position.String()}
	for _, kv := range pairs {
		switch kv.key {
		case "name":
			spec.Name = kv.value
		case "initial_value":
			spec.Initial = router.Number(kv.value)
		case "scope":
			if err := setChoice(&spec.Shared, "node", "cluster")(entry{value: kv.value}); err != nil {
				return fmt.Errorf("scope: %w", err)
			}
		case "type", "oid":
			p.noticeOnce("metric "+kv.key, e.position, "metric: %s has no effect yet", kv.key)
		default:
			return fmt.Errorf("%s is no key of a metric: there are name, initial_value and scope", quoteName(kv.key))
		}
	}
	if spec.Name == "" {
		return errors.New("name= is missing: write name=NAME")
	}
	switch {
	case spec.Shared && spec.Initial != 0:
		return errors.New("initial_value does not go with scope=cluster: the number is there before this node is, and begins with 0")
	case spec.Shared && len(spec.Name) > router.LongestMetric:
		return fmt.Errorf("the name of a metric of the cluster has %d bytes at most", router.LongestMetric)
	}
	for _, m := range p.config.Router.Metrics {
		if m.Name == spec.Name {
			return fmt.Errorf("there is a metric %q already, from %s", spec.Name, m.Where)
		}
	}
	p.config.Router.Metrics = append(p.config.Router.Metrics, spec)
	return nil
}

func (p *ruleParser) addRule(e entry, rule router.Rule) error {
	rule.Action = strings.TrimLeft(rule.Action, " \t")
	rule.Where = e.position.String()
	p.config.Rules = append(p.config.Rules, rule)
	return nil
}

var errNoAction = errors.New(`there is no action: a blank stands before it, and \s is a blank inside an expression`)

func (p *ruleParser) matchRule(table, subject string) func(entry) error {
	return func(e entry) error {
		test, action, found := strings.Cut(e.value, " ")
		if !found {
			return errNoAction
		}
		return p.addRule(e, router.Rule{Table: table, Kind: router.Match, Subject: subject, Test: test, Action: action})
	}
}

func (p *ruleParser) conditionRule(table string, kind router.Kind) func(entry) error {
	return func(e entry) error {
		test, action, found := strings.Cut(e.value, " ")
		if !found {
			return errNoAction
		}
		return p.addRule(e, router.Rule{Table: table, Kind: kind, Test: test, Action: action})
	}
}

func (p *ruleParser) statusRule(table string) func(entry) error {
	return func(e entry) error {
		test, action, found := strings.Cut(e.value, " ")
		if !found {
			return errNoAction
		}
		if _, err := parseIntInRange(test, 100, 999); err != nil {
			return err
		}
		return p.addRule(e, router.Rule{Table: table, Kind: router.Status, Test: test, Action: action})
	}
}

func (p *ruleParser) runRule(table string) func(entry) error {
	return func(e entry) error {
		return p.addRule(e, router.Rule{Table: table, Kind: router.Run, Action: e.value})
	}
}

func (p *ruleParser) labelRule(table string) func(entry) error {
	return func(e entry) error {
		return p.addRule(e, router.Rule{Table: table, Kind: router.Label, Test: e.value})
	}
}
