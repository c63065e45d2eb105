package upgrade

import (
	"strings"
	"testing"
)

func TestMovesMatchExplicitNameCommandOrAddress(t *testing.T) {
	const (
		legions = "[cohort]\nlegion = a 1\nlegion = b 1\n"
		inA     = "legion-attach-daemon2 = a "
		inB     = "\nlegion-attach-daemon2 = b "
	)

	for _, tt := range []struct{ from, to, want string }{
		{inA + "cmd=job 1", inB + "cmd=job 1,name=x", "daemon job to legion b"},
		{inA + "cmd=job 1", inB + "cmd=job 1,pidfile=p,daemonize=1", "daemon job to legion b"},
		{inA + "cmd=job 1,name=x", inB + "cmd=job 2,name=x", "daemon x to legion b"},
		{inA + "cmd=job,name=x", inB + "cmd=job,name=x", "daemon x to legion b"},
		{inA + "cmd=job 1", inB + "cmd=job  1", "daemon job to legion b"},
		{inA + "cmd=job 1", inB + "cmd=job 2", ""}, // only the derived name is equal
		{inA + "cmd=job", inA + "cmd=job" + inB + "cmd=job", ""},
		{inA + "cmd=job" + inB + "cmd=job", inB + "cmd=job", ""},
		{inA + "cmd=job", "attach-daemon = job", ""},
		{"legion-lord = a cmd:up secret", "legion-lord = b exec:up secret", "lord hook up to legion b"},
		{"cron2 = legion=a,hour=1 job", "cron2 = legion=b,hour=2 job", "cron job job to legion b"},
		{"cron2 = legion=a,name=x one", "cron2 = legion=b,name=x two", "cron job x to legion b"},
		{"legion-vip = a 192.0.2.1/24 eth0", "legion-vip = b 192.0.2.1/32 eth1", "address 192.0.2.1 to legion b"},
	} {
		moves := Moves(Singletons(loadConfig(t, legions+tt.from)), Singletons(loadConfig(t, legions+tt.to)))
		if got := strings.Join(moves["a"], ", "); got != tt.want || moves["b"] != nil {
			t.Errorf("%q to %q: moves = %v, want %q", tt.from, tt.to, moves, tt.want)
		}
	}
}
