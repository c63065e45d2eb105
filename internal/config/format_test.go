package config

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// Nodes compare hashes of these texts, so a change makes equal configurations differ during an upgrade.
func TestComparedValuesMatchGolden(t *testing.T) {
	c, err := Load("", []string{
		"--node=n1", "--data=/d", "--control-timeout=600ms", "--legion=web 1", "--legion-quorum=web 2",
		"--limit=name=api,rate=1/s", "--limit-plan=api name=pro,rate=9/s",
		"--cache2=name=shared,items=5,unavailable=open", "--cache2=name=local,items=6,scope=node",
	}, func(string) (string, bool) { return "", false })
	if err != nil {
		t.Fatal(err)
	}

	compared := c.Compared()
	var lines []string
	for _, name := range slices.Sorted(maps.Keys(compared.Options)) {
		lines = append(lines, fmt.Sprintf("option %s %q", name, compared.Options[name]))
	}
	for _, name := range slices.Sorted(maps.Keys(compared.Shared)) {
		lines = append(lines, fmt.Sprintf("shared %s %q", name, compared.Shared[name]))
	}
	testenv.GoldenText(t, "compared", lines...)
}
