package limiter

import (
	"strings"
	"testing"
)

func mustParse(t testing.TB, text string) Definition {
	t.Helper()
	d, err := ParseDefinition(text)
	if err != nil {
		t.Fatalf("%s: %v", text, err)
	}
	return d
}

var canonicalForms = map[string]string{
	"name=a,rate=10/1s,":                                       "name=a,rate=10/s",
	"rate=5/90s, name=a, rate=1/500ms, rate=9/1440m":           "name=a,rate=1/500ms,rate=5/90s,rate=9/24h",
	"name=a,rate=1/m,key=${REMOTE_ADDR},mode=enforce,tz=UTC":   "name=a,rate=1/m",
	"name=a,rate=100/m,allowance=on":                           "name=a,rate=100/m",
	"name=a,rate=100/m,unavailable=closed":                     "name=a,rate=100/m",
	"name=a,rate=100/m,unavailable=local":                      "name=a,rate=100/m,unavailable=local",
	"name=a,rate=100/day,allowance=off":                        "name=a,rate=100/day",
	"name=a,rate=100/day,allowance=on":                         "name=a,rate=100/day,allowance=on",
	"allowance=off,name=a,rate=100/m":                          "name=a,rate=100/m,allowance=off",
	`name=a,rate=3/month,concurrency=2,key=${A}\,$1,cost=${C}`: `name=a,concurrency=2,rate=3/month,key=${A}\,$1,cost=${C}`,
	"name=a,rate=9/day,cost=2,refund-on=404;2xx,exempt=::ffff:10.1.2.3/104;::1,ipv6-prefix=48,max-keys=7,unavailable=open,headers=none,mode=shadow": "" +
		"name=a,rate=9/day,cost=2,refund-on=2xx;404,exempt=10.0.0.0/8;::1/128,ipv6-prefix=48,max-keys=7,unavailable=open,headers=none,mode=shadow",
}

func TestDefinitionHasCanonicalForm(t *testing.T) {
	for text, want := range canonicalForms {
		if got := mustParse(t, text).String(); got != want {
			t.Errorf("%s:\n got %s\nwant %s", text, got, want)
		}
	}
}

func TestParseDefinitionExplainsErrors(t *testing.T) {
	for text, want := range map[string]string{
		"rate=1/s":                              "name= is required",
		`name=a"b,rate=1/s`:                     "letters, digits",
		"name=a":                                "rate= or concurrency= is required",
		"name=a,rte=1/s":                        "did you mean rate?",
		"name=a,rate=10":                        "not N/PERIOD",
		"name=a,rate=0/s":                       "not a number from 1",
		"name=a,rate=1/week":                    "unknown period",
		"name=a,rate=1/-1s":                     "whole number of milliseconds",
		"name=a,rate=1/60s,rate=2/m":            "",
		"name=a,rate=1/s,cost=2":                "exceeds rate=1/s",
		"name=a,rate=1/s,key=":                  "key= is empty",
		"name=a,rate=1/s,key=a,key=b":           "given twice",
		"name=a,rate=1/s,refund-on=2x0":         "neither a status",
		"name=a,rate=1/s,exempt=::1,10.0.0.0/8": "; within a list",
		"name=a,rate=5/+1m":                     "no sign",
		"name=a,rate=1/s,exempt=10.0.0.0/33":    "neither an IP address",
		"name=a,rate=1/day,tz=Local":            "differ between nodes",
		"name=a,rate=1/day,tz=Nowhere":          "unknown time zone",
		"name=a,rate=1/s,unavailable=yes":       "local, open, closed",
		"name=a,rate=100/m,allowance=5":         "on, off",
	} {
		if _, err := ParseDefinition(text); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: got error %v, want one with %q", text, err, want)
		}
	}
}

func TestSummaryStatesWorstCase(t *testing.T) {
	for _, c := range []struct {
		options string
		nodes   int
		want    string
	}{
		{"unavailable=local", 3, "limit a: 10/30s per client address; worst case during a partition (unavailable=local): 22/30s with 3 nodes, plus 4/30s for each restart of a node; with clients, at most twice the rate plus 1 per member"},
		{"unavailable=local,concurrency=1", 10, "20/30s and 11 in flight with 10 nodes, plus 1/30s and 1 in flight for each restart of a node; with clients, at most twice the rate plus 1 per member"},
		{"unavailable=local", 0, "twice that, plus 1 per member for rounding, plus that divided by the number of members for each restart of a node"},
		{"", 1, "cannot be partitioned"},
		{"unavailable=open", 3, "unlimited"},
		{"", 3, "(unavailable=closed): the same, and 503 from nodes without a quorum"},
		{"mode=shadow", 3, "never refuses"},
	} {
		if got := mustParse(t, "name=a,rate=10/30s,"+c.options).Summary(c.nodes); !strings.HasSuffix(got, c.want) {
			t.Errorf("got %q, want the suffix %q", got, c.want)
		}
	}
}

func TestAllowanceSummaryStatesWhatALostNodeCosts(t *testing.T) {
	for options, want := range map[string]string{
		"rate=1000/m": "limit a: allowance 15; after a busy node is lost, keys get 985/m for one period (at least 875/m after repeated losses), " +
			"and up to 15 per key may stay uncounted; allowance=off prevents both",
		"rate=1000000/month":              "",
		"rate=1000000/month,allowance=on": "allowance 244; after a busy node is lost, keys get 999756/month for one period (at least 875000/month ",
		"rate=640/s,rate=10000/h":         "allowance 2; after a busy node is lost, keys get 638/s and 9998/h for one period (at least 560/s and 8750/h ",
		"rate=64/m":                       "keys get 63/m for one period (at least 55/m ", // more voters than an eighth of N
		"rate=63/m":                       "",
		"rate=1000/500ms":                 "",
		"rate=1000/m,allowance=off":       "",
		"rate=1000/m,refund-on=5xx":       "",
		"rate=1000/m,concurrency=9":       "",
		"rate=1000/m,cost=20":             "",
		"rate=1000/m,mode=shadow":         "",
	} {
		if got := mustParse(t, "name=a,"+options).AllowanceSummary(9); !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", options, got, want)
		}
	}
}

func TestAllowanceWithoutEffectGetsNotice(t *testing.T) {
	for options, want := range map[string]int{"rate=10/m,allowance=on": 1, "rate=10/m": 0, "rate=1000/m,allowance=on": 0} {
		if d := mustParse(t, "name=a,"+options); len(d.Notices()) != want {
			t.Errorf("%s: notices %q, want %d", options, d.Notices(), want)
		}
	}
}

func FuzzParseDefinition(f *testing.F) {
	for text := range canonicalForms {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		if d, err := ParseDefinition(text); err == nil {
			if again := mustParse(t, d.String()); again.String() != d.String() || again.Unavailable != d.Unavailable || again.Allowance() != d.Allowance() {
				t.Errorf("%q parses to %q", d, again)
			}
		}
	})
}

func TestBlockIsRejectedWhereItWouldBlockClientsWithinTheirLimit(t *testing.T) {
	for _, other := range []string{"rate=1/m,wait=1s", "rate=1/m,settle=X-Cost", "rate=1/m,key=all"} {
		if _, err := ParseDefinition("name=api,block=10m," + other); err == nil || !strings.Contains(err.Error(), "block=") {
			t.Errorf("block= with %s: %v", other, err)
		}
	}
}

func TestBlockWithoutALongWindowIsAnErrorThatSuggestsOne(t *testing.T) {
	for rates, window := range map[string]string{
		"rate=10/s":             "rate=300/m",
		"rate=10/s,rate=20/10s": "rate=60/m",
		"rate=1/59s":            "rate=1/m",
		"rate=5/month":          "rate=100/m",
		"concurrency=1,cost=3":  "rate=300/m",
	} {
		text := "name=api,block=10m," + rates
		if _, err := ParseDefinition(text); err == nil || !strings.HasSuffix(err.Error(), "such as "+window) {
			t.Errorf("%s: %v, want the suggestion %s", rates, err, window)
		}
		if d := mustParse(t, text+","+window); d.Notices() != nil {
			t.Errorf("%s with the suggestion: notices %q", rates, d.Notices())
		}
	}
}

func TestBlockThatShorterRatesPreventGetsNotice(t *testing.T) {
	for rates, want := range map[string]int{"rate=600/m": 1, "rate=599/m": 0, "rate=600/m,rate=1000/h": 0, "rate=600/m,rate=40000/h": 1} {
		if d := mustParse(t, "name=a,block=1m,rate=10/s,"+rates); len(d.Notices()) != want {
			t.Errorf("%s: notices %q, want %d", rates, d.Notices(), want)
		}
	}

	d := mustParse(t, "name=a,block=1m,rate=10/s,rate=300/m")
	err := d.AddPlan("name=pro,rate=10/s,rate=900/m")
	if notices := d.Notices(); err != nil || len(notices) != 1 || !strings.Contains(notices[0], "plan pro") {
		t.Errorf("with a plan: notices %q, %v", notices, err)
	}
}
