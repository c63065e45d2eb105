package configdiff

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
)

func TestLegionProblemsNameNodesAndDifference(t *testing.T) {
	runs := func(items ...string) summary { return summary{Legions: map[string][]string{"web": items}} }
	for name, tt := range map[string]struct {
		n1, n2, n3 summary
		want       string
	}{
		"another order":   {runs("a", "b"), runs("b", "a"), runs("a", "b"), ""},
		"not a candidate": {runs("a"), runs("a"), summary{}, ""},
		"missing":         {runs("a"), runs("a"), runs(), "n3: a is configured on n1, n2 but not on n3"},
		"additional":      {runs(), runs("a"), runs(), "n2: a is configured on n2 but not on n1, n3"},
		"renamed":         {runs("a"), runs("b"), runs("a"), "n2: a is configured on n1, n3 but not on n2; b is configured on n2 but not on n1, n3"},
	} {
		got := ""
		for _, p := range legionProblems(map[string]summary{"n1": tt.n1, "n2": tt.n2, "n3": tt.n3}) {
			got += p.Node + ": " + strings.TrimPrefix(p.Cause, "the candidates of legion web differ: ")
		}
		if got != tt.want {
			t.Errorf("%s: problem = %q, want %q", name, got, tt.want)
		}
	}
}

func TestOptionNoticesGroupOptionsThatDivideNodesAlike(t *testing.T) {
	type options = map[string][]string
	nodes := map[string]summary{"silent": {}}
	for i, o := range []options{
		{"same": {"x"}, "order": {"a", "b"}, "each": {"1"}},
		{"same": {"x"}, "order": {"a", "b"}, "each": {"2"}},
		{"same": {"x"}, "order": {"b", "a"}, "each": {"3"}, "extra": {""}},
	} {
		nodes[fmt.Sprint("n", i+1)] = Config{Options: o}.summarize("key")
	}

	var got []string
	for _, n := range optionNotices(nodes) {
		got = append(got, n.Message)
	}
	want := []string{"options differ between (n1) and (n2) and (n3): each", "options differ between (n1, n2) and (n3): extra, order"}
	if !slices.Equal(got, want) {
		t.Errorf("notices = %q, want %q", got, want)
	}
}

func TestSummaryOfValueDependsOnKey(t *testing.T) {
	c := Config{Options: map[string][]string{"env": {"PASSWORD=guessable"}}}
	if a, b := c.summarize("one").Options["env"], c.summarize("two").Options["env"]; bytes.Equal(a, b) {
		t.Errorf("both keys give %x", a)
	}
}

func TestOptionNoticesStayShortWithManyClients(t *testing.T) {
	nodes := map[string]summary{"v1": Config{Shared: map[string][]string{"limit api": {"1/s"}}}.summarize("key")}
	for i := 10; i < 40; i++ {
		name := fmt.Sprint("c", i)
		c := Config{Client: true, Options: map[string][]string{"env": {name}}, Shared: map[string][]string{"limit api": {"2/s"}}}
		nodes[name] = c.summarize("key")
	}

	var got []string
	for _, n := range optionNotices(nodes) {
		got = append(got, n.Message)
	}
	want := []string{
		"options differ between (c10) and (c11) and (c12) and 27 more groups: env",
		"options differ between (c10, c11, c12 and 27 more) and (v1): limit api",
	}
	if !slices.Equal(got, want) {
		t.Errorf("notices = %q, want %q", got, want)
	}
}
