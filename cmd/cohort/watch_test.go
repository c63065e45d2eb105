package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cohortd/cohort/api"
)

// watchOutage returns what a pipe receives while a node responds, is down, is paused, responds and is down again.
func watchOutage(t *testing.T, asJSON bool) string {
	var out strings.Builder
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		calls := 0
		err := showSamples(ctx, &out, asJSON, false, func(ctx context.Context) (api.Status, error) {
			switch calls++; calls {
			case 1, 4:
				return api.Status{Node: "n1", Daemons: []api.Daemon{{Name: "app", Command: "PGPASSWORD=hunter2 app"}}}, nil
			case 2, 5:
				return api.Status{}, &api.Error{Kind: api.Unreachable, Message: "not running"}
			case 6:
				cancel()
			}

			<-ctx.Done()
			return api.Status{}, ctx.Err()
		})
		if err != nil {
			t.Errorf("showSamples = %v, want nil after an interrupt", err)
		}
	})
	return out.String()
}

func TestWatchAppendsPlainTextToPipe(t *testing.T) {
	out := watchOutage(t, false)
	got := regexp.MustCompile(`(?m)^---|node n1|unreachable for \w+|not running|\x1b`).FindAllString(out, -1)
	want := []string{
		"---", "node n1", "---", "unreachable for 0s", "not running", "---", "unreachable for 3s",
		"---", "node n1", "---", "unreachable for 0s", "not running",
	}
	if !slices.Equal(got, want) {
		t.Errorf("output has %q, want %q:\n%s", got, want, out)
	}
}

func TestWatchPrintsOneJSONObjectPerLine(t *testing.T) {
	out := watchOutage(t, true)
	var got []string
	for line := range strings.Lines(out) {
		var v struct{ Node, Kind string }
		if err := json.Unmarshal([]byte(line), &v); err != nil {
			t.Fatalf("%q: %v", line, err)
		}
		got = append(got, v.Node+v.Kind)
	}

	if want := []string{"n1", "unreachable", "unreachable", "n1", "unreachable"}; !slices.Equal(got, want) {
		t.Errorf("lines = %q, want %q", got, want)
	}
	if strings.Contains(out, "hunter2") {
		t.Errorf("the output contains a password:\n%s", out)
	}
}

func TestWatchStopsWhenOutputFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		r, w := io.Pipe()
		r.Close()
		err := showSamples(ctx, w, false, false, func(context.Context) (api.Status, error) { return api.Status{}, nil })
		if !errors.Is(err, io.ErrClosedPipe) {
			t.Errorf("showSamples = %v, want %v", err, io.ErrClosedPipe)
		}
	})
}

func TestFitText(t *testing.T) {
	for _, tt := range []struct {
		text          string
		width, height int
		want          []string
	}{
		{"a\n", 5, 3, []string{"a", "", ""}},
		{"äbcde\näbcdef\n", 5, 2, []string{"äbcde", "äbcd>"}},
		{"a\nb\nc\nd\n", 14, 2, []string{"a", "(3 more lines>"}},
		{"ab\nc\n", 1, 1, []string{">"}},
		{"\x1b[2J\r\u009b", 9, 1, []string{"?[2J??"}},
	} {
		if got := fitText(tt.text, tt.width, tt.height); !slices.Equal(got, tt.want) {
			t.Errorf("fitText(%q, %d, %d) = %q, want %q", tt.text, tt.width, tt.height, got, tt.want)
		}
	}
}
