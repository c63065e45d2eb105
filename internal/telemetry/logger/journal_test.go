package logger

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

func TestStderrHasPrioritiesAndNoTimeOnlyInJournal(t *testing.T) {
	long := strings.Repeat("a", maxJournalEntry)
	plain := long + "<0>forged\x00<0>forged\n" + `time=x level=WARN msg=a time=1s
{"time":"x","level":"ERROR","msg":"a"}
web - time=x level=DEBUG msg=a
time=x level=INFO line="a level=ERROR b"
<0>GET /level=ERROR 200
`
	journal := "<4>" + long + `
<4>(continued) <0>forged\x00<0>forged
<4>level=WARN msg=a time=1s
<3>{"level":"ERROR","msg":"a"}
<7>web - level=DEBUG msg=a
<6>level=INFO line="a level=ERROR b"
<4><0>GET /level=ERROR 200
`
	for inodeOffset, want := range []string{journal, plain} {
		f, err := os.Create(filepath.Join(t.TempDir(), "stderr"))
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { f.Close() })
		var stat syscall.Stat_t
		if err := syscall.Stat(f.Name(), &stat); err != nil {
			t.Fatal(err)
		}
		t.Setenv("JOURNAL_STREAM", fmt.Sprintf("%d:%d", stat.Dev, stat.Ino+uint64(inodeOffset)))

		w, _, _ := stderrDestination{f, Warning}.open()
		fmt.Fprint(w, plain)
		if got, err := os.ReadFile(f.Name()); string(got) != want {
			t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
		}
	}
}
