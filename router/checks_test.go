package router

import (
	"fmt"
	"strings"
	"testing"
)

// largeChains are chains of jumps and access rules. Each part is repeated with a number, unless it has no verb.
var largeChains = map[string][]string{
	"exemptions":    {"route = ^/public%d/ last:", "route = ^/private%d/ return:403"},
	"label":         {"route = ^/public%d/ goto:open", "route = ^/private%d/ return:403", "route-label = open", "route-run = login:R,a"},
	"suffix denied": {"route = ^/public%d/ goto:open", `route = \.e%d$ return:403`, "route-label = open", "route-run = login:R,a"},
	"common tail":   {"route = ^/public%d/ goto:open", "route-run = login:R,a", "route-label = open", `route = \.e%d$ return:403`},
	"sites": {
		`route-host = ^site%d\.test$ goto:site%[1]d`, "route-run = return:404",
		"route-label = site%d\nroute = ^/admin login:R,%[1]d\nroute-run = pass:upstream%[1]d",
	},
	"services": {"route = ^/s%d/admin login:R,%[1]d\nroute = ^/s%[1]d/up donotbuffer:\nroute = ^/s%[1]d/ pass:upstream%[1]d"},
	"flags":    {"route = (?i)^/s%d/? addvar:F%[1]d=1\nroute-if = equal:${F%[1]d};1 return:403"},
	"rewrites": {"route = ^/old%d/(.*) rewrite:/new%[1]d/$1", "route = ^/private%d/ return:403"},

	"computed jumps": {`route = ^/go%d/(\w+) goto:$1`, "route-label = l%d\nroute = ^/x%[1]d addheader:A: b"},
	"static maps":    {"route = ^/private%d/ return:403", servesPrefix + "/s%d"},
	"mounts":         {"route = ^/m%d/admin return:403", servesPrefix + "/m%d"},
	"maps, suffixes": {`route = \.e%d$ return:403`, servesPrefix + "/s%d"},
	"maps, agents":   {"route-user-agent = (?i)bot%d return:403", servesPrefix + "/s%d"},
	"maps, hosts":    {`route-host = ^site%d\.test$ pass:upstream%[1]d`, servesPrefix + "/s%d"},
	"maps, last":     {"route = ^/s%d/ last:", "route-run = return:404", servesPrefix + "/s%d"},
}

// servesPrefix starts a line that compileLargeChain turns into a ServedPrefix.
const servesPrefix = "route-label = serves:"

// largeChain returns about size rules, followed by the lines of tail.
func largeChain(t testing.TB, parts []string, size int, tail ...string) []Rule {
	perNumber := 0
	for _, part := range parts {
		if strings.Contains(part, "%d") {
			perNumber += strings.Count(part, "\n") + 1
		}
	}

	var lines []string
	for _, part := range parts {
		if !strings.Contains(part, "%d") {
			lines = append(lines, part)
			continue
		}
		for i := range size / perNumber {
			lines = append(lines, strings.Split(fmt.Sprintf(part, i), "\n")...)
		}
	}
	return parseRules(t, append(lines, tail...)...)
}

func compileLargeChain(t testing.TB, rules []Rule) *Router {
	login := func(_ string, s *RuleScope) (Action, error) {
		s.DeclareAuthentication(false)
		s.DeclareVar("REMOTE_USER")
		return func(*Request) Verdict { return Next }, nil
	}
	registry := Builtins().With(Registry{Actions: map[string]ActionBuilder{"login": login, "pass": Dispatching(verdictAction(Break))}})

	site := Site{ServesScripts: true, ServesSite: true}
	cfg := Config{DescribeSite: func([]*RuleFacts) Site { return site }}
	var chain []Rule
	for _, rule := range rules {
		if prefix, ok := strings.CutPrefix(rule.Test, "serves:"); ok {
			site.Prefixes = append(site.Prefixes, ServedPrefix{Prefix: prefix, Option: "static-map", Where: rule.Where})
		} else {
			chain = append(chain, rule)
		}
	}

	rt, err := New(chain, cfg, registry, discardLogger)
	if err != nil {
		t.Fatal(err)
	}
	return rt
}

func TestUnsafeJumpIsFoundAtEndOfLargeChain(t *testing.T) {
	tail := []string{"route-if-not = startswith:${PATH_INFO};/admin last:", "route-run = login:R,a"}
	rt := compileLargeChain(t, largeChain(t, largeChains["exemptions"], 1000, tail...))
	if got := fmt.Sprint(rt.Unsafe()); len(rt.Unsafe()) != 1 || !strings.Contains(got, "app.ini:1001: ") {
		t.Errorf("Unsafe() = %.300s, want the last jump", got)
	}
}

func BenchmarkChecks(b *testing.B) {
	for name, parts := range largeChains {
		for _, size := range []int{1000, 10_000} {
			b.Run(fmt.Sprintf("%s/%d", name, size), func(b *testing.B) {
				rules := largeChain(b, parts, size)
				var rt *Router
				for b.Loop() {
					rt = compileLargeChain(b, rules)
				}
				b.ReportMetric(float64(len(rt.Notices())+len(rt.Unsafe())), "findings")
			})
		}
	}
}
