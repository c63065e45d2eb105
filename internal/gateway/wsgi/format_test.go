package wsgi

import (
	"fmt"
	"os"
	"os/exec"
	"testing"
	"time"

	"github.com/cohortd/cohort/internal/testenv"
)

func TestLoaderSettingsMatchGolden(t *testing.T) {
	testenv.GoldenJSON(t, "loader-settings", testenv.JSONSample[loaderSettings]())
}

func TestResultFileNamesMatchGolden(t *testing.T) {
	python := App{Language: Python, Dir: "dir", Socket: "socket"}
	perl := App{Language: Perl, Dir: "dir", Socket: "socket"}
	testenv.GoldenText(t, "result-files", python.ResultFile(), perl.ResultFile(), perl.attemptsFile())
}

func TestLoaderResultMatchesGolden(t *testing.T) {
	python := testenv.RequireProgram(t, "python3")
	a := App{Language: Python, Dir: t.TempDir()}
	if err := Install(a.Dir); err != nil {
		t.Fatal(err)
	}

	var lines []string
	for _, mounts := range []string{
		`{"prefix": "", "module": "wsgiref.simple_server"}`,
		`{"prefix": "/a", "module": "os"}, {"prefix": "/b", "module": "sys"}`,
	} {
		cmd := exec.CommandContext(t.Context(), python, "-B", "-E", "-S", "-c", "import cohort_loader")
		cmd.Dir = a.Dir
		cmd.Env = append(os.Environ(), `COHORT_WSGI={"callable": "demo_app", "mounts": [`+mounts+`]}`)
		if out, err := cmd.CombinedOutput(); err != nil {
			t.Fatalf("run the loader: %v\n%s", err, out)
		}

		data, err := os.ReadFile(a.ResultFile())
		if err != nil {
			t.Fatal(err)
		}

		loaded, err := a.Loaded(time.Time{})
		lines = append(lines, fmt.Sprintf("%q", data), fmt.Sprintf("\tLoaded = %v, %v", loaded, err))
	}
	testenv.GoldenText(t, "loader-result", lines...)
}
