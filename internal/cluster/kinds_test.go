package cluster

import (
	"fmt"
	"testing"
)

func TestFrameKindsAreStableAndRejectDuplicates(t *testing.T) {
	kinds := []FrameKind{KindRPC, KindLocks, kindGossip, kindIncarnation, kindLastIncarnation, kindProbe}
	for _, g := range []GroupKinds{ControlKinds, CacheKinds} {
		kinds = append(kinds, g.Apply, g.Read, g.Term, g.Forget, g.Acks, g.NameConflict)
	}
	if got, want := fmt.Sprint(kinds), "[1 2 240 241 242 248 16 17 18 19 20 21 32 33 34 35 36 37]"; got != want {
		t.Errorf("frame kinds = %s, want %s", got, want)
	}

	c := new(Cluster)
	accepts := func(kind FrameKind) (ok bool) {
		defer func() { ok = recover() == nil }()
		c.Handle(kind, handleProbeFrame)
		return
	}

	for _, kind := range kinds {
		if first, second := accepts(kind), accepts(kind); !first || second {
			t.Errorf("kind %d: first handler accepted: %t, second: %t; want only the first", kind, first, second)
		}
	}
}
