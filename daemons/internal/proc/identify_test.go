package proc

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"
)

func TestIdentityNeedsTwoObservations(t *testing.T) {
	for name, tt := range map[string]struct {
		evidence
		want Identity
	}{
		"running copy":            {evidence{predatesFile: true, runsCommand: true, controllable: true}, Confirmed},
		"copy with a new title":   {evidence{predatesFile: true, usesFile: true, controllable: true}, Confirmed},
		"reused PID":              {evidence{runsCommand: true, detached: true, controllable: true}, Unrelated},
		"foreground process":      {evidence{predatesFile: true, controllable: true}, Unrelated},
		"unknown daemon":          {evidence{predatesFile: true, detached: true, controllable: true}, Unconfirmed},
		"clock was stepped":       {evidence{usesFile: true, runsCommand: true, controllable: true}, Unconfirmed},
		"pidfile of another user": {evidence{predatesFile: true, runsCommand: true}, Unconfirmed},
		"copy of another node":    {evidence{predatesFile: true, runsCommand: true, controllable: true, supervised: true}, Supervised},
	} {
		if got := tt.identity(); got != tt.want {
			t.Errorf("%s: identity = %d, want %d", name, got, tt.want)
		}
	}
}

func TestContainsCommandMatchesWholeCommandLine(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "start.sh"), []byte("setsid /bin/serve --port 1 >/dev/null &\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	words := commandWords("sh start.sh", dir)
	for args, want := range map[string]bool{
		"serve --port 1": true, "python3 /usr/bin/serve --port 1": true, "serve --port 2": false, "sh": false, "sh other.sh": false, "": false,
	} {
		if got := containsCommand(words, splitWords(args)); got != want {
			t.Errorf("containsCommand(%q) = %t, want %t", args, got, want)
		}
	}
}

func TestAdoptedListFormatMatchesGolden(t *testing.T) {
	self, err := Stat(os.Getpid())
	if err != nil {
		t.Fatal(err)
	}

	path := filepath.Join(t.TempDir(), "list")
	for _, p := range []Process{{PID: self.PID, StartTime: self.StartTime + 1}, self} { // the first has exited
		if err := RecordAdopted(path, p); err != nil {
			t.Fatal(err)
		}
	}

	got, err := os.ReadFile(path)
	if want := fmt.Sprintf(`{"version":1,"processes":[{"pid":%d,"start_time":%d}]}`, self.PID, self.StartTime); err != nil || string(got) != want {
		t.Errorf("list = %s, %v; want %s", got, err, want)
	}
}
