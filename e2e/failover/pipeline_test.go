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
const printingTask = `import signal, sys, time

stopping: list[bool] = []
signal.signal(signal.SIGTERM, lambda *_: stopping.append(True))
signal.signal(signal.SIGQUIT, lambda *_: stopping.append(True))
print(sys.argv[1], "started", flush=True)
while not stopping:
    time.sleep(0.05)
for _ in range(4):
    time.sleep(0.5)
    print(sys.argv[1], "working", flush=True)
print(sys.argv[1], "finished", flush=True)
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
