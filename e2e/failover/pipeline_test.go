//go:build integration

package failover

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// printingTask finishes its task for two seconds after SIGTERM, and prints meanwhile. Its argument names it.
const printingTask = `import os, signal, sys, time

def say(text: str) -> None:
    os.write(1, f"{sys.argv[1]} {text}\n".encode())  # one write, because the tasks share a log

stopping: list[bool] = []
signal.signal(signal.SIGTERM, lambda *_: stopping.append(True))
signal.signal(signal.SIGQUIT, lambda *_: stopping.append(True))
say("started")
while not stopping:
    time.sleep(0.05)
for _ in range(4):
    time.sleep(0.5)
    say("working")
say("finished")
`

func TestWriterOfPipelineFinishesItsTaskInShutdown(t *testing.T) {
	t.Parallel()
	task := testenv.RequireProgram(t, "/usr/bin/python3") + " task.py NAME 2>&1"
	bash := testenv.RequireProgram(t, "bash")
	programs := map[string]string{
		"daemon":       "attach-daemon2 = name=NAME,cmd=" + task + " | tee -a log",
		"legion":       "legion-attach-daemon2 = l name=NAME,cmd=" + task + " | cat | tee -a log",
		"quit":         "attach-daemon2 = name=NAME,stopsignal=QUIT,cmd=" + task + " | tee -a log",
		"substitution": "attach-daemon2 = name=NAME,cmd=" + bash + " -c 'exec > >(tee -a log); " + task + "; :'",
		"closing":      "attach-daemon2 = name=NAME,cmd=" + bash + " -c 'trap : TERM; exec > >(tee -a log); " + task + "; exec >&-; wait $!'",
		"cron":         "cron2 = legion=l,name=NAME,every=1s,unique=1 " + task + " | tee -a log",
		"reader":       "attach-daemon2 = name=NAME,cmd=tail -f /dev/null | " + task + " >>log",
	}
	if os.Geteuid() == 0 {
		programs["user"] = "attach-daemon2 = name=NAME,uid=nobody,cmd=" + task + " | tee -a log"
		programs["su"] = "attach-daemon2 = name=NAME,cmd=su -s /bin/sh nobody -c '" + task + " | tee -a log'"
	}

	ini := "[cohort]\nlegion = l 100\n"
	for name, line := range programs {
		ini += strings.ReplaceAll(line, "NAME", name) + "\n"
	}

	c := harness.NewCluster(t, 1, ini, nil)
	harness.WriteFile(t, filepath.Join(c.Dir, "task.py"), printingTask)
	harness.WriteFile(t, filepath.Join(c.Dir, "log"), "")
	harness.Output(t, c.Dir, "chmod", "755", "task.py", ".", "..")
	harness.Output(t, c.Dir, "chmod", "666", "log")
	c.StartAll()
	for name := range programs {
		harness.WaitUntil(t, name+" starts", func() bool { return strings.Contains(c.FileText("log"), name+" started") })
	}

	c.Nodes[0].Stop()

	for name := range programs {
		if !strings.Contains(c.FileText("log"), name+" finished") {
			t.Errorf("the task of %s was lost", name)
		}
	}
	if strings.Contains(c.Nodes[0].Log.String(), "daemon-killed") {
		t.Error("a program did not exit by itself after its task")
	}
}

// The reader publishes its input when that ends. Each writer handles SIGTERM, as pg_dump does.
func TestReaderSeesEndOfInputOnlyIfStoppedWriterSucceeds(t *testing.T) {
	t.Parallel()
	const pipeline = `sh writer.sh NAME CODE | cat | (cat >NAME.new && mv NAME.new NAME.published)`
	programs := map[string]struct {
		line      string
		published bool
	}{
		"failed-job":    {"cron2 = legion=l,name=NAME,every=1s,unique=1 " + pipeline, false},
		"failed-daemon": {"legion-attach-daemon2 = l name=NAME,cmd=" + pipeline, false},
		"finished-job":  {"cron2 = legion=l,name=NAME,every=1s,unique=1 " + pipeline, true},
	}

	ini := "[cohort]\nlegion = l 100\n"
	for name, tt := range programs {
		code := "1"
		if tt.published {
			code = "0"
		}
		ini += strings.NewReplacer("NAME", name, "CODE", code).Replace(tt.line) + "\n"
	}

	c := harness.NewCluster(t, 1, ini, nil)
	harness.WriteFile(t, filepath.Join(c.Dir, "writer.sh"), "trap 'sleep 1; exit $2' TERM\nwhile :; do echo $1; sleep 0.1; done\n")
	c.StartAll()
	for name := range programs {
		harness.WaitUntil(t, name+" starts", func() bool { return c.FileText(name+".new") != "" })
	}

	c.Nodes[0].Stop()

	for name, tt := range programs {
		if got := harness.Exists(filepath.Join(c.Dir, name+".published")); got != tt.published {
			t.Errorf("%s has published its data: %t, want %t", name, got, tt.published)
		}
	}
}
