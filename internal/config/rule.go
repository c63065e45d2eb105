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

// subjects are what the regular expression of a rule can be held against, beside PATH_INFO.
var subjects = []struct{ name, help string }{
	{"host", "Host header, with its port"},
	{"uri", "REQUEST_URI"},
	{"qs", "query string"},
	{"remote-addr", "address of the client"},
	{"user-agent", "User-Agent header"},
	{"remote-user", "REMOTE_USER"},
	{"referer", "Referer header"},
}

// options makes the rows of the four tables of rules.
func (r *ruleParser) options() []option {
	var rows []option
	for _, t := range []struct{ name, when string }{
		{"route", "after the request is read"},
		{"error-route", "when the status is known"},
		{"response-route", "before the headers are sent"},
		{"final-route", "after the response was sent"},
	} {
		add := func(suffix, help string, set func(entry) error) {
			rows = append(rows, option{name: t.name + suffix, help: help, group: groupRules, kind: list, set: set})
		}
		add("", fmt.Sprintf("REGEX ACTION:ARGS: %s, if the path matches", t.when), r.match(t.name, ""))
		for _, s := range subjects {
			add("-"+s.name, fmt.Sprintf("REGEX ACTION:ARGS: the same with the %s", s.help), r.match(t.name, s.name))
		}
		add("-if", "CONDITION:ARGS ACTION:ARGS: the same if the condition holds", r.test(t.name, router.If))
		add("-if-not", "CONDITION:ARGS ACTION:ARGS: the same if it does not hold", r.test(t.name, router.IfNot))
		if t.name != "route" {
			add("-status", "NNN ACTION:ARGS: the same if the status is NNN", r.status(t.name))
		}
		add("-run", "ACTION:ARGS: the same always", r.always(t.name))
		add("-label", "NAME: a place that goto:NAME goes on from", r.label(t.name))
	}
	return append(rows, r.responseOptions()...)
}

// responseOptions makes the rows of what belongs to rules and is none: heads, log lines, metrics, cached answers.
func (r *ruleParser) responseOptions() []option {
	c := r.config
	return []option{
		{name: "add-header", help: "NAME:VALUE: send this header with every answer, after all others", group: groupRules, kind: list, set: r.setAddHeader},
		{name: "rem-header", aliases: []string{"del-header"}, help: "NAME: leave this header out of every answer, but where addheader: or add-header sets it", group: groupRules, kind: list, set: r.headerOption(router.DropHeader)},
		{name: "collect-header", aliases: []string{"response-header-collect"}, help: "HEADER VARIABLE: put this header of the answer into a variable before the response-route rules run", group: groupRules, kind: list, set: r.headerOption(router.CollectHeader)},
		{name: "pull-header", help: "HEADER VARIABLE: the same, and leave it out of the answer", group: groupRules, kind: list, set: r.headerOption(router.PullHeader)},
		{name: "log-format", aliases: []string{"logformat"}, help: "TEXT: log a line for each request, with %(method), %(uri), %(status), %(addr), %(msecs) and so on; %(NAME) is what logvar:NAME=VALUE set", group: groupRules, value: "as uWSGI has it", template: true, set: r.setLogFormat},
		{name: "disable-logging", help: "log no lines for requests, but those that log-4xx and its sisters ask for", group: groupRules, kind: yesNo, set: yes(&c.Router.LogOnly.Quiet)},
		{name: "log-4xx", help: "log those that are refused all the same", group: groupRules, kind: yesNo, set: yes(&c.Router.LogOnly.Refused)},
		{name: "log-5xx", help: "log those that fail all the same", group: groupRules, kind: yesNo, set: yes(&c.Router.LogOnly.Failed)},
		{name: "log-slow", help: "MILLISECONDS: log those that take so long all the same", group: groupRules, set: r.setLogSlow},
		{name: "log-zero", help: "log those whose answer has no body all the same", group: groupRules, kind: yesNo, set: yes(&c.Router.LogOnly.Empty)},
		{name: "log-big", help: "SIZE: log those whose answer has so many bytes all the same", group: groupRules, set: size(&c.Router.LogOnly.Big, mostBody)},
		{name: "log-x-forwarded-for", help: "log the address that X-Forwarded-For says, which is the client's word unless a server in front sets it", group: groupRules, kind: yesNo, set: yes(&c.Router.LogOnly.Forwarded)},
		{name: "http-path-info-no-decode-slashes", help: "leave %2f in PATH_INFO as it is, for applications that tell it from a slash; beside a login tests see a slash", group: groupRules, kind: yesNo, set: yes(&c.Router.KeepSlashes)},
		{name: "auth-throttle", help: "ip=N/SECONDS,user=N/SECONDS,pair=N/SECONDS,ban=SECONDS,scope=cluster|node, or off: how many failed logins are borne from one address, of one user, and of one user from one address; see auth.md", group: groupRules, value: auth.DefaultThrottle, set: r.setThrottle},
		{name: "error-page-403", help: "FILE: HTML for refusals that neither a rule nor a server behind has made; the first FILE that is there counts", group: groupRules, kind: list, set: r.setErrorPage(403)},
		{name: "error-page-404", help: "FILE: the same for what is not found", group: groupRules, kind: list, set: r.setErrorPage(404)},
		{name: "error-page-500", help: "FILE: the same for failures, which have 500 and all statuses above", group: groupRules, kind: list, set: r.setErrorPage(500)},
		{name: "metric", help: "name=NAME[,initial_value=N][,scope=cluster]: a number for metricinc: and its sisters, and ${metric[NAME]}; with scope=cluster all nodes have the same", group: groupRules, kind: list, set: r.setMetric},
		{name: "router-list", aliases: []string{"routers-list"}, help: "log what rules can name, at the start", group: groupRules, kind: yesNo, set: yes(&c.Router.List)},
	}
}

func (r *ruleParser) setAddHeader(e entry) error {
	name, value, ok := strings.Cut(e.value, ":")
	if !ok {
		return errors.New("it needs NAME: VALUE")
	}
	return r.addHeadOption(e, router.HeadOption{Kind: router.AddHeader, Name: name, Value: strings.TrimSpace(value)})
}

func (r *ruleParser) headerOption(kind router.HeadKind) func(entry) error {
	return func(e entry) error {
		name, variable := cutWord(e.value)
		return r.addHeadOption(e, router.HeadOption{Kind: kind, Name: name, Value: variable})
	}
}

// addHeadOption leaves it to the router to judge names.
func (r *ruleParser) addHeadOption(e entry, o router.HeadOption) error {
	o.Where = e.place.String()
	r.config.Router.Head = append(r.config.Router.Head, o)
	return nil
}

func (r *ruleParser) setLogSlow(e entry) error {
	n, err := parseCount(e.value, 1, 1<<31-1)
	r.config.Router.LogOnly.SlowerThan = time.Duration(n) * time.Millisecond
	return err
}

func (r *ruleParser) setLogFormat(e entry) error {
	r.config.Router.LogFormat, r.config.Router.LogWhere = e.value, e.place.String()
	return nil
}

func (r *ruleParser) setErrorPage(status int) func(entry) error {
	return func(e entry) error {
		r.config.Router.Pages = append(r.config.Router.Pages, router.ErrorPage{Status: status, File: e.value, Where: e.place.String()})
		return nil
	}
}

func (r *ruleParser) setThrottle(e entry) (err error) {
	r.config.Throttle, err = auth.ParseThrottle(e.value)
	return err
}

// setMetric takes what numbers of rules need. What uWSGI has beside that collects numbers of the server.
func (r *ruleParser) setMetric(e entry) error {
	pairs := []pair{{"name", e.value}} // metric = NAME
	if strings.ContainsAny(e.value, "=,") {
		var err error
		if pairs, err = parsePairs(e.value); err != nil {
			return err
		}
	}
	spec := router.MetricSpec{Where: e.place.String()}
	for _, p := range pairs {
		switch p.key {
		case "name":
			spec.Name = p.value
		case "initial_value":
			spec.Initial = router.Number(p.value)
		case "scope":
			if err := choice(&spec.Shared, "node", "cluster")(entry{value: p.value}); err != nil {
				return fmt.Errorf("scope: %w", err)
			}
		case "type", "oid":
			r.noticeOnce("metric "+p.key, e.place, "metric: %s has no effect yet", p.key)
		default:
			return fmt.Errorf("%s is no key of a metric: there are name, initial_value and scope", quoteName(p.key))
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
	for _, m := range r.config.Router.Metrics {
		if m.Name == spec.Name {
			return fmt.Errorf("there is a metric %q already, from %s", spec.Name, m.Where)
		}
	}
	r.config.Router.Metrics = append(r.config.Router.Metrics, spec)
	return nil
}

func (r *ruleParser) addRule(e entry, rule router.Rule) error {
	rule.Action = strings.TrimLeft(rule.Action, " \t")
	rule.Where = e.place.String()
	r.config.Rules = append(r.config.Rules, rule)
	return nil
}

var errNoAction = errors.New(`there is no action: a blank stands before it, and \s is a blank inside an expression`)

func (r *ruleParser) match(table, subject string) func(entry) error {
	return func(e entry) error {
		test, action, found := strings.Cut(e.value, " ")
		if !found {
			return errNoAction
		}
		return r.addRule(e, router.Rule{Table: table, Kind: router.Match, Subject: subject, Test: test, Action: action})
	}
}

func (r *ruleParser) test(table string, kind router.Kind) func(entry) error {
	return func(e entry) error {
		test, action, found := strings.Cut(e.value, " ")
		if !found {
			return errNoAction
		}
		return r.addRule(e, router.Rule{Table: table, Kind: kind, Test: test, Action: action})
	}
}

func (r *ruleParser) status(table string) func(entry) error {
	return func(e entry) error {
		test, action, found := strings.Cut(e.value, " ")
		if !found {
			return errNoAction
		}
		if _, err := parseCount(test, 100, 999); err != nil {
			return err
		}
		return r.addRule(e, router.Rule{Table: table, Kind: router.Status, Test: test, Action: action})
	}
}

func (r *ruleParser) always(table string) func(entry) error {
	return func(e entry) error {
		return r.addRule(e, router.Rule{Table: table, Kind: router.Run, Action: e.value})
	}
}

func (r *ruleParser) label(table string) func(entry) error {
	return func(e entry) error {
		return r.addRule(e, router.Rule{Table: table, Kind: router.Label, Test: e.value})
	}
}
