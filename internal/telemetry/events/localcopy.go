package events

import (
	"context"
	"errors"
	"io/fs"
	"os"

	"github.com/cohortd/cohort/cachefsm/history"
	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// A node that starts without a quorum cannot apply its raft log, because it does not know which entries are committed.
// That is when an operator needs the history most, so each node also keeps the events in a file of its own.

// savedEvents returns the events in the file. A missing or damaged file has none; the next save replaces it.
func (s *Service) savedEvents() []history.Event {
	if s.File == "" {
		return nil
	}
	var events []history.Event
	b, err := os.ReadFile(s.File)
	if err == nil {
		events, err = history.DecodeEvents(b)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		s.Log.Debug("local copy of the event history is unreadable", "file", s.File, "err", err)
	}
	return events
}

func lastSeq(events []history.Event) uint64 {
	if len(events) == 0 {
		return 0
	}
	return events[len(events)-1].Seq
}

// save writes the file if the replica has changed. A replica with fewer events replaces it only if the leader confirms
// them, as after a restore from a backup.
func (s *Service) save(ctx context.Context) {
	if seq := s.History.Seq(); s.File == "" || seq == s.savedSeq || (seq < s.savedSeq && !s.catchUp(ctx)) {
		return
	}
	events := s.History.Events()
	s.savedSeq = lastSeq(events) // after an error, the next event causes another attempt
	if err := atomicfile.Write(s.File, history.EncodeEvents(events)); err != nil {
		s.Log.Warn("failed to save the local copy of the event history", "err", err)
	}
}
