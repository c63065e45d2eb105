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

	"github.com/cohortd/cohort/internal/sys/atomicfile"
)

// RunRecord is the history entry for one run of a job.
type RunRecord struct {
	Node      string        `json:"node"`
	Scheduled time.Time     `json:"scheduled"` // zero if the run was started manually
	Started   time.Time     `json:"started"`
	Finished  bool          `json:"finished"`
	Duration  time.Duration `json:"duration"`
	Code      int           `json:"code"`      // exit code
	Signal    string        `json:"signal"`    // signal that terminated the command
	TimedOut  bool          `json:"timed_out"` // the run exceeded the job's timeout
	Error     string        `json:"error"`     // why the command could not be run
	Lines     []string      `json:"lines"`
}

// Limits on the output that is stored for a run.
const (
	maxOutputLines = 20
	maxLineBytes   = 500
)

func (r *RunRecord) finish(o RunResult) {
	r.Finished, r.Duration, r.Code, r.TimedOut = true, o.Duration, o.Code, o.TimedOut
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

// Succeeded reports whether the run has finished without a failure.
func (r *RunRecord) Succeeded() bool { return r.Finished && r.FailureReason() == "" }

// FailureReason describes why the run failed. It returns "" if it has not failed.
func (r *RunRecord) FailureReason() string {
	switch {
	case r.Error != "":
		return r.Error
	case r.TimedOut:
		return "timed out"
	case r.Signal != "":
		return "signal: " + r.Signal
	case r.Code != 0:
		return fmt.Sprintf("exit code %d", r.Code)
	}
	return ""
}

// recordStart adds a new run to the job's history and drops the oldest finished runs beyond maxRuns. The caller holds
// r.mu.
func (r *Runner) recordStart(j *jobState, at time.Time) *RunRecord {
	run := &RunRecord{Node: r.deps.Node, Scheduled: at, Started: time.Now()}
	j.runs = append(j.runs, run)
	for i := 0; len(j.runs) > maxRuns && i < len(j.runs); { // unfinished runs are never dropped
		if !j.runs[i].Finished {
			i++
			continue
		}
		j.runs = append(j.runs[:i:i], j.runs[i+1:]...)
	}
	return run
}

// removeRun deletes the history entry of a run that did not start.
func (j *jobState) removeRun(run *RunRecord) {
	j.runs = slices.DeleteFunc(j.runs, func(other *RunRecord) bool { return other == run })
}

// historyFile is the JSON format in which a job's last scheduled time and recent runs are stored on disk.
type historyFile struct {
	Last time.Time    `json:"last"`
	Runs []*RunRecord `json:"runs"`
}

func (r *Runner) historyPath(j *jobState) string { return filepath.Join(r.deps.Dir, j.Key()+".json") }

// save writes a job's history to disk. If that fails, jobs still run and Run retries the write. The caller must not
// hold r.mu, because the disk may be slow.
func (r *Runner) save(j *jobState) {
	if r.deps.Dir == "" {
		return
	}
	j.saveMu.Lock()
	defer j.saveMu.Unlock()
	r.mu.Lock() // taken after saveMu, so that the last writer writes the latest state
	b, err := json.Marshal(historyFile{j.last, j.runs})
	r.mu.Unlock()
	if err == nil {
		err = os.MkdirAll(r.deps.Dir, 0o700)
	}
	if err == nil {
		err = atomicfile.Write(r.historyPath(j), b)
	}
	if failedBefore := j.saveFailed.Swap(err != nil); err != nil && !failedBefore {
		r.deps.Log.Warn("failed to save cron job history", "job", j.Name, "err", err)
	}
}

// retrySaves writes the history of every job whose last save failed.
func (r *Runner) retrySaves() {
	for _, j := range r.jobs {
		if j.saveFailed.Load() {
			r.save(j)
		}
	}
}

// load reads a job's history from disk. A job without a readable file is treated as never having run.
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
			r.deps.Log.Warn("failed to load cron job history", "job", j.Name, "err", err)
		}
		return
	}
	for _, run := range saved.Runs {
		if run == nil {
			continue
		}
		if !run.Finished {
			run.Finished, run.Error = true, "the node exited during the run"
		}
		j.runs = append(j.runs, run)
	}
	j.last = saved.Last
}
