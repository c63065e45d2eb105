package router

import "testing"

func TestLordVarBracketsIPv6AndRejectsUnknownLegion(t *testing.T) {
	hosts := map[string]string{"four": "10.0.0.1", "six": "2001:db8::1"}
	build := LordVar([]string{"four", "six"}, func(legion string) (string, bool) { return hosts[legion], true })
	for legion, want := range map[string]string{"four": "10.0.0.1", "six": "[2001:db8::1]", "other": ""} {
		var s RuleScope
		if got := build(legion, &s)(&Request{}); got != want || (len(s.errs) > 0) != (want == "") {
			t.Errorf("${lord[%s]} = %q with the errors %v, want %q", legion, got, s.errs, want)
		}
	}
}
