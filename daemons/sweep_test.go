//go:build integration

package daemons

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"testing"
)

// writeStaleStateFiles writes the state files of epochs from before a reboot, each with the given unlord hook.
func writeStaleStateFiles(t *testing.T, dir, legion string, epochs int, hook string) {
	t.Helper()
	for i := range epochs {
		n := stateFile{Token: newToken(), KernelBootID: "another", Legion: legion, Epoch: uint64(i + 1), Incarnation: 42, UnlordHooks: []string{hook}}
		if err := n.write(filepath.Join(dir, fmt.Sprintf("%s%d%s", legion, i, stateFileSuffix))); err != nil {
			t.Fatal(err)
		}
	}
}

// A hook that removes an IP address succeeds only once, so it must run once for all epochs.
func TestSweepRunsIdenticalUnlordHooksOnce(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	dir := t.TempDir()
	writeStaleStateFiles(t, dir, "blue", 50, "echo $COHORT_EPOCH >> "+f.path("undone")+"; mkdir "+f.path("works-once"))
	writeStaleStateFiles(t, dir, "red", 3, "echo $COHORT_EPOCH >> "+f.path("failed")+"; exit 1")
	got, err := Sweep(t.Context(), dir, 1, "", testLog(t))
	if err != nil || len(got) != 53 {
		t.Errorf("Sweep = %d epochs, %v; want 53", len(got), err)
	}

	for _, s := range got {
		if s.Undone != (s.Legion == "blue") || s.Epoch == 0 || s.Incarnation != 42 {
			t.Errorf("Sweep returned %+v; want Undone for blue only", s)
		}
	}

	if cleanedUp, failed := f.lines("undone"), f.lines("failed"); len(cleanedUp) != 1 || cleanedUp[0] != "50" || len(failed) != 1 || failed[0] != "3" {
		t.Errorf("hooks ran for the epochs %q of blue and %q of red, want the newest of each", cleanedUp, failed)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 0 {
		t.Errorf("files %v, %v; want none, because a failed hook is not run again", left, err)
	}
}

func TestSweepLimitsConcurrentUnlordHooks(t *testing.T) {
	t.Parallel()
	f := newFixture(t)
	dir := t.TempDir()
	if err := os.Mkdir(f.path("now"), 0o700); err != nil {
		t.Fatal(err)
	}

	for i := range 3 * maxConcurrentUnlordHooks {
		writeStaleStateFiles(t, dir, fmt.Sprint("legion", i), 1, fmt.Sprintf("cd %s; mkdir now/%d; ls now | wc -l >> most; sleep 0.3; rmdir now/%[2]d", f.dir, i))
	}
	if got, err := Sweep(t.Context(), dir, 1, "", testLog(t)); err != nil || len(got) != 3*maxConcurrentUnlordHooks {
		t.Errorf("Sweep = %+v, %v", got, err)
	}

	for _, line := range f.lines("most") {
		if n, err := strconv.Atoi(line); err != nil || n > maxConcurrentUnlordHooks {
			t.Errorf("%s hooks ran at a time, want at most %d", line, maxConcurrentUnlordHooks)
		}
	}
}

// If no guardian can be started to run the unlord hooks, the state files are kept.
func TestSweepKeepsStateFilesWhenHooksCannotRun(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	writeStaleStateFiles(t, dir, "blue", 2, "true")
	if got, err := Sweep(t.Context(), dir, 1, "/none", testLog(t)); err != nil || len(got) != 2 || got[0].Undone || got[1].Undone {
		t.Errorf("Sweep without a guardian binary = %+v, %v; want two epochs that are not undone", got, err)
	}
	if left, err := listStateFiles(dir); err != nil || len(left) != 2 {
		t.Errorf("state files %q, %v; want both", left, err)
	}
}
