package limiter

import (
	"bytes"
	"fmt"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestPeerRPCsMatchGolden(t *testing.T) {
	testenv.GoldenRPC(t, historyMethod.Name, historyMethod.Call)
	testenv.GoldenRPC(t, definitionsMethod.Name, definitionsMethod.Call)
	testenv.GoldenRPC(t, topMethod.Name, topMethod.Call)
	testenv.GoldenRPC(t, countsMethod.Name, countsMethod.Call)
}

// The header and the snapshot also have samples of their own, with every field set.
func TestHandoffStreamMatchesGolden(t *testing.T) {
	runFixture(t, "name=a,rate=3/m", func(t *testing.T, f *fixture) {
		clear(f.localSalt[:])
		var state bytes.Buffer
		if err := f.export(&state); err != nil {
			t.Fatal(err)
		}
		testenv.GoldenText(t, "handoff-stream", fmt.Sprintf("%q", state.Bytes()))
	})
}
