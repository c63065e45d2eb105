package lock

import (
	"fmt"
	"maps"
	"testing"

	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/davlock"
)

// Local must behave like a reference model that scans all locks.
func TestLocalMatchesReferenceModel(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		locks, naive := NewLocal(""), map[string]Lock{}
		path := rapid.SampledFrom([]string{"/s", "/s/a", "/s/a/b", "/s/ab", "/s/a/b/c", "/t"})
		covers := func(l Lock, p string) bool { return l.Path == p || l.Deep && davlock.IsBelow(l.Path, p) }
		for i := range rapid.IntRange(1, 30).Draw(rt, "requests") {
			p := path.Draw(rt, "path")
			switch rapid.IntRange(0, 3).Draw(rt, "kind") {
			case 0, 1:
				l := Lock{Token: fmt.Sprint(i), Path: p, Deep: rapid.Bool().Draw(rt, "deep"), Shared: rapid.Bool().Draw(rt, "shared"), TTL: 1e15}
				free := true
				for _, o := range naive {
					if (covers(o, p) || l.Deep && davlock.IsBelow(p, o.Path)) && !(o.Shared && l.Shared) {
						free = false
					}
				}
				granted, err := locks.Create(rt.Context(), l)
				if (err == nil) != free {
					rt.Fatalf("Create(%+v): %v with %v", l, err, naive)
				}
				if free {
					naive[l.Token] = granted
				}
			case 2:
				self := rapid.Bool().Draw(rt, "self")
				if err := locks.Drop(rt.Context(), p, self); err != nil {
					rt.Fatal(err)
				}
				maps.DeleteFunc(naive, func(_ string, l Lock) bool { return davlock.IsBelow(p, l.Path) || self && l.Path == p })
			case 3:
				deep, token := rapid.Bool().Draw(rt, "deep"), fmt.Sprint(rapid.IntRange(0, 30).Draw(rt, "token"))
				want := countBlockingLocks(naive, p, deep, token, covers)
				release, blocked, err := locks.Acquire(rt.Context(), Claim{Tokens: []string{token}, Targets: []Target{{p, deep, AccessWrite}}})
				if err != nil || len(blocked) != want {
					rt.Fatalf("Acquire(%s, %v, %s): %v, %v, want %d of %v", p, deep, token, blocked, err, want, naive)
				}
				if release != nil {
					release()
				}
			}
		}
	})
}

func countBlockingLocks(naive map[string]Lock, p string, deep bool, token string, covers func(Lock, string) bool) int {
	blocked := map[string]bool{}
	check := func(at string) {
		known, ok := naive[token]
		if ok && covers(known, at) {
			return
		}

		for _, l := range naive {
			if covers(l, at) {
				blocked[l.Token] = true
			}
		}
	}

	check(p)
	for _, l := range naive {
		if deep && davlock.IsBelow(p, l.Path) {
			check(l.Path)
		}
	}
	return len(blocked)
}
