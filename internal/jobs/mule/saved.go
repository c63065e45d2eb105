package mule

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

const (
	fileName    = "mules.json"
	fileVersion = 1
)

// savedQueues is the content of the file that holds the undelivered messages from a shutdown until the next start.
type savedQueues struct {
	Version  int                 `json:"version"`
	Messages map[string][][]byte `json:"messages"` // by mule, in the order of delivery
}

// save closes the queues, and writes their messages to the file, if there are any.
func (s *Service) save() {
	pending := map[string][][]byte{}
	for name, q := range s.queues {
		if messages := q.TakeRemaining(); len(messages) > 0 {
			pending[name] = messages
		}
	}
	if len(pending) == 0 {
		return
	}

	err := writeQueues(s.file, pending)
	for name, messages := range pending {
		if err != nil {
			s.log.Error("mule messages dropped at shutdown", "mule", name, "messages", len(messages), "err", err)
		} else {
			s.log.Info("mule messages saved for the next start", "mule", name, "messages", len(messages))
		}
	}
}

// restore queues the messages that save has written. A failure does not keep the node from starting.
func (s *Service) restore() {
	if s.file == "" {
		return
	}

	pending, err := takeQueues(s.file)
	if err != nil {
		s.log.Error("failed to restore saved mule messages", "file", s.file, "err", err)
	}
	s.requeue(pending)
}

func writeQueues(path string, pending map[string][][]byte) error {
	if path == "" {
		return errors.New("the node keeps no state on disk")
	}

	b, err := json.Marshal(savedQueues{Version: fileVersion, Messages: pending})
	if err != nil {
		return err
	}
	return atomicfile.Write(path, b)
}

// takeQueues returns the messages in the file at path, or nil if there is none. It returns them only after it has deleted the
// file durably, because a crash or a power loss would otherwise deliver them again.
func takeQueues(path string) (map[string][][]byte, error) {
	b, err := os.ReadFile(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}

	var saved savedQueues
	if err := json.Unmarshal(b, &saved); err != nil {
		return nil, err
	}
	if saved.Version != fileVersion {
		return nil, fmt.Errorf("the file has version %d, but this binary reads only version %d", saved.Version, fileVersion)
	}

	if err := os.Remove(path); err != nil {
		return nil, err
	}
	if err := atomicfile.SyncDir(filepath.Dir(path)); err != nil {
		return nil, err
	}
	return saved.Messages, nil
}
