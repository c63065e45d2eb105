package probe

import (
	"bytes"
	"testing"
)

func TestShouldCampaign(t *testing.T) {
	for _, c := range []struct {
		name    string
		voters  int
		reports map[string]exitReport
		want    string // the only voter that campaigns, if any
	}{
		{"lowest ID", 3, map[string]exitReport{"a": {7, 10}, "b": {7, 10}}, "a"},
		{"longest log", 3, map[string]exitReport{"a": {7, 10}, "b": {7, 11}}, "b"},
		{"another term", 3, map[string]exitReport{"a": {7, 10}, "b": {6, 10}}, ""},
		{"half of the voters", 4, map[string]exitReport{"a": {7, 10}, "b": {7, 10}, "c": {0, 10}}, ""},
		{"majority", 5, map[string]exitReport{"a": {7, 10}, "b": {7, 10}, "c": {7, 10}, "d": {0, 10}}, "a"},
		{"best candidate has no evidence", 5, map[string]exitReport{"a": {7, 10}, "b": {7, 10}, "c": {7, 10}, "d": {0, 11}}, ""},
	} {
		for id := range c.reports {
			if got := shouldCampaign(id, 7, c.voters, c.reports); got != (id == c.want) {
				t.Errorf("%s: shouldCampaign(%s) = %v", c.name, id, got)
			}
		}
	}
}

func TestExitReportGolden(t *testing.T) {
	report, wire := exitReport{term: 7, last: 300}, []byte{1, 7, 0xac, 2}
	if got := report.encode(); !bytes.Equal(got, wire) || !bytes.Equal(ExitQuery, []byte{1, 2}) {
		t.Errorf("report = %x and query = %x, want %x and 0102", got, ExitQuery, wire)
	}
	if got, err := parseExitReport(wire); got != report || err != nil {
		t.Errorf("parseExitReport(%x) = %v, %v; want %v", wire, got, err, report)
	}
	for _, b := range [][]byte{nil, wire[:3], {2, 7, 1}, {1, 7, 1, 0}} {
		if _, err := parseExitReport(b); err == nil {
			t.Errorf("parseExitReport(%x) succeeded", b)
		}
	}
}
