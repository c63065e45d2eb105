package config

import (
	"slices"
	"strings"
	"testing"
)

func loadLimits(args ...string) (*Config, error) {
	return Load("", args, func(string) (string, bool) { return "", false })
}

func TestLimitSummaryUsesExpectedClusterSize(t *testing.T) {
	c, err := loadLimits("--cluster=127.0.0.1:7400", "--cluster-secret=0123456789abcdef0123456789abcdef", "--cluster-expect=6", "--cluster-join=127.0.0.1:7401",
		"--limit=name=api,key=${HTTP_X_API_KEY},rate=10/30s,unavailable=local,exempt=10.0.0.0/8;::1")
	if err != nil {
		t.Fatal(err)
	}
	const want = "limit api: 10/30s per ${HTTP_X_API_KEY}; worst case during a partition (unavailable=local): 22/30s with 6 nodes, plus 2/30s for each restart of a node; with clients, at most twice the rate plus 1 per member"
	if got := c.Summary(true); !slices.Contains(got, want) {
		t.Errorf("summary %q lacks %q", got, want)
	}
}

func TestLimitNamesMustBeDistinct(t *testing.T) {
	if _, err := loadLimits("--limit=name=a,rate=1/s", "--limit=name=a,rate=2/s"); err == nil || !strings.Contains(err.Error(), "already defined") {
		t.Errorf("got %v, want an error for the second definition", err)
	}
}
