package main

import (
	"strings"
	"testing"
)

func TestManPageCoversVisibleCommands(t *testing.T) {
	var page strings.Builder
	root := newRootCommand()
	root.SetArgs([]string{"man-page"})
	root.SetOut(&page)
	if err := root.Execute(); err != nil {
		t.Fatal(err)
	}

	want := []string{".SS cohort limit reset LIMIT KEY\n", `\-\-address`, `\-\-data`, "cohort limit reset api 203.0.113.7"}
	for _, cmd := range root.Commands() {
		if cmd.IsAvailableCommand() {
			want = append(want, ".SS cohort "+escapeRoff(cmd.Use)+"\n")
		}
	}

	for _, text := range want {
		if !strings.Contains(page.String(), text) {
			t.Errorf("the page lacks %q", text)
		}
	}
	if strings.Contains(page.String(), `man\-page`) {
		t.Error("the page lists a hidden command")
	}
}

func TestManTextEscapesRequestsAndKeepsColumns(t *testing.T) {
	var got strings.Builder
	writeManText(&got, "Files end in\n.ini or\n'.xml'.\n\n  printf \"a\\n\" --json\n")
	const want = `.PP
Files end in
\&.ini or
\(aq.xml\(aq.
.PP
.nf
  printf \(dqa\en\(dq \-\-json
.fi
`

	if got.String() != want {
		t.Errorf("got\n%s\nwant\n%s", got.String(), want)
	}
}
