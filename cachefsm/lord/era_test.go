package lord

import (
	"bytes"
	"math"
	"testing"

	"pgregory.net/rapid"

	"github.com/cohortd/cohort/cachefsm/op"
)

// secondsIn2026 is a plausible reading of the clock, in seconds since 2024.
const secondsIn2026 = 94_000_000

// eraCluster is a lease state machine with its log index. It checks that every grant has a higher epoch.
type eraCluster struct {
	t            rapid.TB
	fsm          *StateMachine
	index, epoch uint64
}

func (c *eraCluster) apply(cmd []byte) op.Result {
	c.index++
	return c.fsm.Apply(c.index, 0, cmd)
}

func (c *eraCluster) grant() {
	c.t.Helper()
	s := c.fsm.State("blue")
	c.apply(Expire("blue", s.Epoch, s.RenewIndex))
	r := c.apply(Grant("blue", "a", incarnation1, c.fsm.State("blue").VacancyIndex, Defaults()))
	if r.Code != op.OK || r.Num <= int64(c.epoch) || !c.fsm.State("blue").GrantedInEra() {
		c.t.Fatalf("grant = %+v after epoch %d", r, c.epoch)
	}
	c.epoch = uint64(r.Num)
}

// save returns a function that goes back to the current state and starts a new era there.
func (c *eraCluster) save() func(era []byte) {
	state, index := snapshot(c.fsm), c.index
	return func(era []byte) {
		c.fsm, c.index = New(), index
		if err := restore(c.fsm, bytes.NewReader(state)); err != nil {
			c.t.Fatal(err)
		}
		if c.fsm.Apply(index, 0, era); c.fsm.State("blue").GrantedInEra() {
			c.t.Fatal("a grant of the previous era counts for the new one")
		}
	}
}

func TestEpochsIncreaseAndStayExactWithAnyClock(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := &eraCluster{t: t, fsm: New()}
		for range rapid.IntRange(1, 10).Draw(t, "recoveries") {
			recoverState := c.save()
			for range rapid.IntRange(0, 3).Draw(t, "lost grants") {
				c.index += rapid.Uint64Range(0, 1<<30).Draw(t, "lost entries")
				c.grant()
			}

			recoverState(NewEra(rapid.SampledFrom([]uint64{0, 1, secondsIn2026, secondsIn2026 + 1, 1 << 31, math.MaxUint64}).Draw(t, "clock")))
			if c.grant(); c.epoch >= 1<<53 {
				t.Fatalf("epoch %d is not below 2^53", c.epoch)
			}
		}
	})
}

func TestEachRestoreOfOneBackupRaisesEpochs(t *testing.T) {
	for name, prepare := range map[string]func(*eraCluster){
		"first era":             func(*eraCluster) {},
		"clock was years ahead": func(c *eraCluster) { c.apply(NewEra(5 * secondsIn2026)) },
	} {
		t.Run(name, func(t *testing.T) {
			c := &eraCluster{t: t, fsm: New()}
			prepare(c)
			c.grant()
			restoreBackup := c.save()

			for age := range uint64(130) {
				restoreBackup(NewEraFromBackup(secondsIn2026+age, age))
				c.grant()
				c.grant()
			}
			if c.epoch >= 1<<53 {
				t.Errorf("epoch %d, want less than 2^53", c.epoch)
			}
		})
	}
}
