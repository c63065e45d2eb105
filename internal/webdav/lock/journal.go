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

// journal is the file of a Local table: a line of JSON for each change. The last line may be torn; what is
// behind a torn line is history of nobody.
type journal struct {
	name  string // empty: nothing is kept
	file  *os.File
	lines int
}

// record is one line: a lock that was granted or refreshed, or the token of one that is gone.
type record struct {
	Lock *Lock  `json:"Lock,omitempty"`
	Gone string `json:"Gone,omitempty"`
}

// open reads the locks that have not expired.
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
		var line record
		if lines.Decode(&line) != nil {
			break
		}
		if line.Lock != nil {
			alive[line.Lock.Token] = line.Lock
		}
		delete(alive, line.Gone)
	}
	maps.DeleteFunc(alive, func(_ string, l *Lock) bool { return !now.Before(l.Expires) })
	return slices.SortedFunc(maps.Values(alive), func(a, b *Lock) int { return strings.Compare(a.Token, b.Token) })
}

// rewrite exchanges the file for one that has these locks and nothing else.
func (j *journal) rewrite(locks iter.Seq[*Lock]) error {
	f, err := os.CreateTemp(filepath.Dir(j.name), filepath.Base(j.name)+".new-*")
	if err != nil {
		return err
	}
	out, lines := bufio.NewWriter(f), 0
	encoder := json.NewEncoder(out)
	for l := range locks {
		err = errors.Join(err, encoder.Encode(record{Lock: l}))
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
	j.file, j.lines = f, lines
	return nil
}

// add writes one line, or, where history has become longer than twice what is alive, the file anew.
func (j *journal) add(r record, alive int, locks iter.Seq[*Lock]) error {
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
		j.lines = math.MaxInt // a part of the line may be there, and what came behind it would be lost
		return fmt.Errorf("keep the locks: %w", err)
	}
	j.lines++
	return nil
}
