//go:build integration

package overload

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
	"github.com/cohortd/cohort/internal/testenv/cgroup"
)

// These are the OOM scores of the binary from buildWithShiftedScores.
const shiftedGuardianScore, shiftedNodeScore, shiftedProgramScore = "1", "100", "1000"

// buildWithShiftedScores builds a binary whose OOM scores are all 1000 higher. Negative scores need CAP_SYS_RESOURCE, which
// most containers lack. The order within a cgroup depends only on the differences.
func buildWithShiftedScores(t *testing.T, out string) {
	t.Helper()
	source, _ := filepath.Abs("../../internal/sys/headroom/headroom.go")
	text, err := os.ReadFile(source)
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	harness.WriteFile(t, dir+"/headroom.go", strings.Replace(string(text), "programScore  = 0 ", "programScore = 1000 ", 1))
	harness.WriteFile(t, dir+"/overlay.json", fmt.Sprintf(`{"Replace": {%q: %q}}`, source, dir+"/headroom.go"))
	cmd := exec.Command("go", "build", "-overlay", dir+"/overlay.json", "-ldflags", "-s -w", "-trimpath", "-o", out, "../../cmd/cohort")
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0")
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build: %v\n%s", err, output)
	}
}

const headroomConfig = `[cohort]
legion = l 100
legion-attach-daemon2 = l name=single,cmd=./record legion-daemon; exec sleep 90021
attach-daemon2 = name=other,uid=64002,gid=64002,cmd=./record daemon-uid; exec sleep 90022
attach-daemon2 = name=grow,cmd=./grow
app = name=web,mount=/app,cmd=./record app; exec sleep 90023
mule = name=work,cmd=./record mule; exec sleep 90024
exec-asap = ./record startup-hook
legion-lord = l cmd:./record lord-hook
legion-check = l cmd:./record check
cron2 = name=job,every=1s ./record cron
alarm = ops cmd:./record alarm
route = ^/script cgi:%drecord
`

// recordLimitsScript saves the OOM score of its first child and its soft task limit, and works as a CGI script.
const recordLimitsScript = `#!/bin/sh
echo $(cat /proc/self/oom_score_adj; awk '/^Max processes/ {print $3}' /proc/self/limits) >"${1:-cgi}.$$"
mv "${1:-cgi}.$$" "${1:-cgi}.limits"
printf 'Content-Type: text/plain\n\n'
`

// growScript waits for the file "grow.now". It then starts 100 workers of 4 MB.
const growScript = `#!/bin/sh
until rm grow.now 2>/dev/null; do sleep 0.1; done
for _ in $(seq 100); do
	dd if=/dev/zero bs=4M count=1 | sleep 1000 &
	sleep 0.02
done
wait
`

func TestProgramsRunOutOfMemoryAndTasksBeforeNode(t *testing.T) {
	t.Parallel()
	memory := cgroup.New(t, 250<<20)
	c := harness.NewCluster(t, 1, headroomConfig, nil)
	harness.RunAsServiceUser(c, harness.UnitCapabilities)
	p := c.Nodes[0]
	buildWithShiftedScores(t, p.Binary)
	p.Wrapper = slices.Concat(memory.Wrapper(), []string{
		testenv.RequireProgram(t, "choom"), "-n", shiftedGuardianScore, "--", testenv.RequireProgram(t, "prlimit"), "--nproc=2000",
	}, p.Wrapper)

	for name, script := range map[string]string{"record": recordLimitsScript, "grow": growScript} {
		if err := os.WriteFile(filepath.Join(c.Dir, name), []byte(script), 0o755); err != nil {
			t.Fatal(err)
		}
	}

	run := func(args ...string) {
		t.Helper()
		if out, code := c.Cohort(append(args, "--data", p.Data)...); code != 0 {
			t.Fatalf("cohort %s: exit code %d: %s", args, code, out)
		}
	}
	read := func(path string) string {
		text, _ := os.ReadFile(path) // on error the checks fail
		return strings.TrimSpace(string(text))
	}
	scoreOf := func(pid int) string { return read(fmt.Sprintf("/proc/%d/oom_score_adj", pid)) }

	// check returns the guardians of the daemons.
	check := func(when string, programs ...string) (guardians []int) {
		t.Helper()
		c.WaitLord()
		run("alarm", "test", "ops")
		resp, err := http.Get("http://" + p.HTTP + "/script")
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()

		for _, name := range append(programs, "cgi", "alarm", "cron", "check") {
			path := filepath.Join(c.Dir, name+".limits")
			harness.WaitUntil(t, name+" runs "+when, func() bool { return harness.Exists(path) })
			if got, want := read(path), shiftedProgramScore+" 1500"; got != want {
				t.Errorf("%s: score and task limit of %s = %q, want %q", when, name, got, want)
			}
			os.Remove(path)
		}

		if got := scoreOf(p.Cmd.Process.Pid); got != shiftedNodeScore {
			t.Errorf("%s: score of the node = %q, want %s", when, got, shiftedNodeScore)
		}

		for _, m := range c.Processes() {
			if strings.HasPrefix(m.Command, "sleep 9002") {
				var guardian int
				_, _ = fmt.Sscan(harness.ProcStatusField([]byte(read(fmt.Sprintf("/proc/%d/status", m.PID))), "PPid"), &guardian)
				guardians = append(guardians, guardian)
				if got := scoreOf(guardian); got != shiftedGuardianScore {
					t.Errorf("%s: score of the guardian of %s = %q, want %s", when, m.Command, got, shiftedGuardianScore)
				}
			}
		}

		if len(guardians) == 0 {
			t.Fatalf("%s: no daemon runs", when)
		}
		return guardians
	}

	p.Start()
	check("after the start", "legion-daemon", "daemon-uid", "app", "mule", "startup-hook", "lord-hook")
	run("upgrade")
	check("after an upgrade")
	harness.WriteFile(t, c.File, headroomConfig+"attach-daemon2 = name=added,cmd=./record added; exec sleep 90025\n")
	run("reload")
	guardians := check("after a reload", "added")

	lock := exec.Command("choom", "-n", "7", "--", "prlimit", "--nproc=2000", p.Binary, "lock", "--data", p.Data, "job", "--", "./record", "lock")
	lock.Dir = c.Dir
	out, err := lock.CombinedOutput()
	if got := read(filepath.Join(c.Dir, "lock.limits")); err != nil || got != "7 2000" {
		t.Errorf("score and task limit under cohort lock = %q, want those of the caller; error %v: %s", got, err, out)
	}

	trigger := filepath.Join(c.Dir, "grow.now")
	harness.WriteFile(t, trigger, "")
	if err := os.Chown(trigger, harness.NodeUID, harness.NodeUID); err != nil { // the directory is sticky
		t.Fatal(err)
	}
	harness.WaitUntil(t, "the OOM killer has taken five processes", func() bool { return memory.OOMKills(t) >= 5 })
	run("daemons", "restart", "grow", "--settle", "0")

	for _, pid := range append(guardians, p.Cmd.Process.Pid) {
		if read(fmt.Sprintf("/proc/%d/cmdline", pid)) == "" {
			t.Errorf("the OOM killer took process %d; the node is %d and its guardians are %d", pid, p.Cmd.Process.Pid, guardians)
		}
	}
	p.Stop()
}
