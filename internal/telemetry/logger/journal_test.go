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
	records := `time=x level=WARN msg=a time=1s
{"time":"x","level":"ERROR","msg":"a"}
{"time":"x","level":"DEBUG","msg":"a level=ERROR b"}
time=x level=INFO line="a level=ERROR b"
`

	others := long + "<0>forged\x00<0>forged\n<0>GET /level=ERROR 200\ntime=x level=ERROR msg=a\n"
	plain := records + others
	journal := `<4>level=WARN msg=a time=1s
<3>{"level":"ERROR","msg":"a"}
<7>{"level":"DEBUG","msg":"a level=ERROR b"}
<6>level=INFO line="a level=ERROR b"
<4>` + long + `
<4>(continued) <0>forged\x00<0>forged
<4><0>GET /level=ERROR 200
<4>time=x level=ERROR msg=a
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
		for record := range strings.Lines(records) {
			fmt.Fprint(Records(w), record)
		}
		fmt.Fprint(w, others)
		if got, err := os.ReadFile(f.Name()); string(got) != want {
			t.Errorf("got %v and\n%s\nwant\n%s", err, got, want)
		}
	}
}
