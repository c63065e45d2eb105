package lock

import (
	"bufio"
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"iter"
	"maps"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// journal is the append-only file in which Local persists its locks, with one line of JSON per change. The last line
// may be incomplete after a crash; reading stops at the first line that does not parse.
type journal struct {
	name  string // file path; empty disables persistence
	file  *os.File
	lines int
}

// journalRecord is one line of the journal: either a lock that was granted or refreshed, or the token of a removed
// lock.
type journalRecord struct {
	Lock    *Lock  `json:"Lock,omitempty"`
	Removed string `json:"Gone,omitempty"`
}

// open loads the unexpired locks and compacts the file.
func (j *journal) open() ([]*Lock, error) {
	if j.name == "" {
		return nil, nil
	}
	data, err := os.ReadFile(j.name)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	locks := readJournal(bytes.NewReader(data), time.Now())
	return locks, j.rewrite(slices.Values(locks))
}

func readJournal(r io.Reader, now time.Time) []*Lock {
	alive := map[string]*Lock{}
	for lines := json.NewDecoder(r); ; {
		var line journalRecord
		if lines.Decode(&line) != nil {
			break
		}
		if line.Lock != nil {
			alive[line.Lock.Token] = line.Lock
		}
		delete(alive, line.Removed)
	}

	maps.DeleteFunc(alive, func(_ string, l *Lock) bool { return !now.Before(l.Expires) })
	return slices.SortedFunc(maps.Values(alive), func(a, b *Lock) int { return strings.Compare(a.Token, b.Token) })
}

// rewrite atomically replaces the file with one that contains only the given locks.
func (j *journal) rewrite(locks iter.Seq[*Lock]) error {
	f, err := os.CreateTemp(filepath.Dir(j.name), filepath.Base(j.name)+".new-*")
	if err != nil {
		return err
	}

	out := bufio.NewWriter(f)
	lines := 0
	encoder := json.NewEncoder(out)
	for l := range locks {
		err = errors.Join(err, encoder.Encode(journalRecord{Lock: l}))
		lines++
	}

	if err = errors.Join(err, out.Flush(), f.Sync()); err == nil {
		err = os.Rename(f.Name(), j.name)
	}
	if err != nil {
		return errors.Join(err, f.Close(), os.Remove(f.Name()))
	}
	if j.file != nil {
		j.file.Close()
	}

	j.file = f
	j.lines = lines
	return nil
}

// add appends a record. If the file has grown to more than about twice the number of live locks, add rewrites it from
// locks instead.
func (j *journal) add(r journalRecord, alive int, locks iter.Seq[*Lock]) error {
	const slack = 1000
	if j.name == "" {
		return nil
	}

	if j.lines > 2*alive+slack {
		return j.rewrite(locks)
	}

	line, err := json.Marshal(r)
	if err != nil {
		return err
	}

	if _, err := j.file.Write(append(line, '\n')); err != nil {
		j.lines = math.MaxInt // force a rewrite: a partial line would hide all later records
		return fmt.Errorf("append to lock journal: %w", err)
	}
	j.lines++
	return nil
}
