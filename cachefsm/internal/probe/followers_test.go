package probe

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func TestBehindGrowsOnlyWhileFollowerDoesNotKeepUp(t *testing.T) {
	accept := func(fl *Followers, previous uint64, entries int, commit uint64) {
		args := &raft.AppendEntriesRequest{Term: 1, PrevLogEntry: previous, Entries: make([]*raft.Log, entries), LeaderCommitIndex: commit}
		fl.RecordAppend("f", args, &raft.AppendEntriesResponse{Success: true}, nil)
	}

	for name, tt := range map[string]struct {
		step   func(fl *Followers, second uint64)
		behind bool
	}{
		"idle":                   {func(fl *Followers, _ uint64) { accept(fl, 7, 0, 7) }, false},
		"always one batch short": {func(fl *Followers, s uint64) { accept(fl, 64*s, 64, 64*(s+2)) }, false},
		"half the rate":          {func(fl *Followers, s uint64) { accept(fl, 64*s, 64, 128*(s+1)) }, true},
		"slow batches in parts":  {func(fl *Followers, s uint64) { accept(fl, s, 1, (s/20+1)*20) }, true},
		"only snapshots":         {func(fl *Followers, _ uint64) { fl.RecordSnapshotData("f", 1) }, true},
		"waiting for a turn":     {func(fl *Followers, _ uint64) { fl.Pause("f", 1) }, true},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var fl Followers
				for second := range uint64(60) {
					time.Sleep(time.Second)
					tt.step(&fl, second)
				}

				if got := fl.Signals("f", 1, 0).Behind; (got > 30*time.Second) != tt.behind || (got > 0) != tt.behind {
					t.Errorf("Behind = %v, want behind %t", got, tt.behind)
				}

				accept(&fl, 10_000, 0, 10_000)
				if got := fl.Signals("f", 1, 0).Behind; got != 0 {
					t.Errorf("Behind = %v after the follower has caught up", got)
				}
			})
		})
	}
}
