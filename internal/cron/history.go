package cron

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cohortd/cohort/internal/atomicfile"
)

// Run is one run of a job.
type Run struct {
	Node      string        `json:"Node"`
	Scheduled time.Time     `json:"Scheduled"` // the time that it began for; zero: somebody asked for it
	Began     time.Time     `json:"Began"`
	Ended     bool          `json:"Ended"`
	Took      time.Duration `json:"Took"`
	Code      int           `json:"Code"`    // of its exit
	Signal    string        `json:"Signal"`  // that ended it
	Limited   bool          `json:"Limited"` // it took longer than its limit
	Error     string        `json:"Error"`   // why it could not be run
	Lines     []string      `json:"Lines"`
}

// What is kept of the output of a run.
const (
	maxOutputLines = 20
	maxLineBytes   = 500 // bytes
)

func (r *Run) finish(o Outcome) {
	r.Ended, r.Took, r.Code, r.Limited = true, o.Took, o.Code, o.Limited
	if o.Signal != 0 {
		r.Signal = o.Signal.String()
	}
	if o.Err != nil {
		r.Error = o.Err.Error()
	}
	for _, line := range o.Tail[max(0, len(o.Tail)-maxOutputLines):] {
		r.Lines = append(r.Lines, line[:min(len(line), maxLineBytes)])
	}
}

// Good says that a run came to a good end.
func (r *Run) Good() bool { return r.Ended && r.Why() == "" }

// Why is how a run failed; empty if it did not.
func (r *Run) Why() string {
	switch {
	case r.Error != "":
		return r.Error
	case r.Limited:
		return "it took too long"
	case r.Signal != "":
		return "signal: " + r.Signal
	case r.Code != 0:
		return fmt.Sprintf("exit code %d", r.Code)
	}
	return ""
}

// recordStart puts a run into the books. The Runner's mutex is held.
func (r *Runner) recordStart(j *jobState, at time.Time) *Run {
	run := &Run{Node: r.deps.Node, Scheduled: at, Began: time.Now()}
	j.runs = append(j.runs, run)
	for i := 0; len(j.runs) > maxRuns && i < len(j.runs); { // those that go on stay
		if !j.runs[i].Ended {
			i++
			continue
		}
		j.runs = append(j.runs[:i:i], j.runs[i+1:]...)
	}
	return run
}

// removeRun takes a run out of the books that never was.
func (j *jobState) removeRun(run *Run) {
	j.runs = slices.DeleteFunc(j.runs, func(other *Run) bool { return other == run })
}

// historyFile is what the disk keeps of a job.
type historyFile struct {
	Last time.Time `json:"Last"`
	Runs []*Run    `json:"Runs"`
}

func (r *Runner) historyPath(j *jobState) string { return filepath.Join(r.deps.Dir, j.Key()+".json") }

// save writes what is known of a job. Where that is not possible jobs run all the same, and Run tries again. The Runner's
// mutex is not held: a disk may take long.
func (r *Runner) save(j *jobState) {
	if r.deps.Dir == "" {
		return
	}
	j.saveMu.Lock()
	defer j.saveMu.Unlock()
	r.mu.Lock() // only now: who writes last writes the latest
	b, err := json.Marshal(historyFile{j.last, j.runs})
	r.mu.Unlock()
	if err == nil {
		err = os.MkdirAll(r.deps.Dir, 0o700)
	}
	if err == nil {
		err = atomicfile.Write(r.historyPath(j), b)
	}
	if failedBefore := j.saveFailed.Swap(err != nil); err != nil && !failedBefore {
		r.deps.Log.Warn("what became of a job is not kept", "job", j.Name, "err", err)
	}
}

// retrySaves saves what could not be saved before.
func (r *Runner) retrySaves() {
	for _, j := range r.jobs {
		if j.saveFailed.Load() {
			r.save(j)
		}
	}
}

// load reads it. Without it a job has never run.
func (r *Runner) load(j *jobState) {
	if r.deps.Dir == "" {
		return
	}
	var saved historyFile
	b, err := os.ReadFile(r.historyPath(j))
	if err == nil {
		err = json.Unmarshal(b, &saved)
	}
	if err != nil {
		if !errors.Is(err, fs.ErrNotExist) {
			r.deps.Log.Warn("what became of a job earlier cannot be read", "job", j.Name, "err", err)
		}
		return
	}
	for _, run := range saved.Runs {
		if run == nil {
			continue
		}
		if !run.Ended {
			run.Ended, run.Error = true, "the node ended while it ran"
		}
		j.runs = append(j.runs, run)
	}
	j.last = saved.Last
}
