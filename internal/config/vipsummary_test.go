package config

import (
	"slices"
	"testing"
)

func TestSummaryShowsFloatingAddress(t *testing.T) {
	args := []string{"--legion", "web 100", "--legion-vip", "web 10.0.0.100/24 eth0"}
	c, err := Load("", args, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}

	const want = "floating address 10.0.0.100/24 on the lord of web, interface eth0"
	if got := c.Summary(false); !slices.Contains(got, want) {
		t.Errorf("Summary = %q, want the line %q", got, want)
	}
}
