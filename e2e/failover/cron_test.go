//go:build integration

package failover

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

// backgroundScript leaves an agent, and work that runs until the file "finish" exists. The work survives SIGTERM, and
// records its progress in the file $1. Only the first run does anything.
const backgroundScript = `test -e $1 && exit
setsid sleep 90020 &
(
	trap 'echo term >>$1' TERM
	while kill -0 $$ 2>/dev/null; do sleep 0.05; done
	echo started >>$1
	until test -e finish; do sleep 0.05 & wait; done
	echo done >>$1
) &
`

// startBackgroundJobs starts a node as the packaged unit does. Its unique jobs "local" and "lord" have the additional
// keys, and run backgroundScript as another user. It returns once both commands have exited.
func startBackgroundJobs(t *testing.T, keys string) *harness.Cluster {
	t.Helper()
	const base = "[cohort]\nlegion = l 100\ndaemons-stop-grace = 1s\n"
	c := startWithAppUser(t, harness.UnitCapabilities, base)
	if err := os.WriteFile(filepath.Join(c.Dir, "home/work.sh"), []byte(backgroundScript), 0o644); err != nil {
		t.Fatal(err)
	}

	job := "cron2 = unique=1,uid=app,chdir=home," + keys
	c.Nodes[0].ReloadWith(base+job+",name=local sh work.sh local\n"+job+",name=lord,legion=l sh work.sh lord\n", "swap")
	harness.WaitUntil(t, "the work runs", func() bool { return c.FileText("home/local") != "" && c.FileText("home/lord") != "" })
	return c
}

func TestCronRunLastsWhileBackgroundWorkRemains(t *testing.T) {
	t.Parallel()
	c := startBackgroundJobs(t, "every=1s")
	p := c.Nodes[0]
	jobs := []string{"local", "lord"}
	for _, job := range jobs {
		p.WaitAdminOutput("cron history "+job, "missed: background work")
		c.ExpectCommand(0, "", "cron", "disable", job, "--data", p.Data) // clears the problem
	}

	c.ExpectCommand(0, "", "upgrade", "--data", p.Data)
	for _, job := range jobs {
		c.ExpectCommand(0, "", "cron", "enable", job, "--data", p.Data)
	}
	harness.WaitUntil(t, "the new binary raises cron-failed", func() bool {
		s, err := p.Status()
		return err == nil && s.Crons[0].Failed && s.Crons[1].Failed
	})

	harness.WriteFile(t, filepath.Join(c.Dir, "home/finish"), "")
	for _, job := range jobs {
		p.WaitAdminOutput("cron history "+job, `(?s)missed: background work.* ok\n`)
		if got := c.FileText("home/" + job); got != "started\ndone\n" {
			t.Errorf("the work of %s recorded %q", job, got)
		}
	}
	if slices.ContainsFunc(c.Processes(), func(m harness.Process) bool { return m.Command == "sleep 90020" }) {
		t.Error("an agent has outlived its run")
	}
}

func TestCronBackgroundWorkIsStoppedWithSIGTERMFirst(t *testing.T) {
	t.Parallel()
	for name, tt := range map[string]struct {
		keys, jobs string
		stop       func(*harness.Node)
	}{
		"harakiri": {",harakiri=4", "local lord", func(p *harness.Node) {
			p.WaitAdminOutput("cron history local", `timed out waiting for background work: sh \(pid`)
			p.WaitAdminOutput("cron history lord", "timed out")
		}},
		"end of lease": {"", "lord", (*harness.Node).PauseAndWait},
		"node killed":  {"", "local lord", (*harness.Node).Kill},
		"shutdown after an upgrade": {"", "local lord", func(p *harness.Node) {
			p.Cluster.ExpectCommand(0, "", "upgrade", "--data", p.Data)
			p.Stop()
		}},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := startBackgroundJobs(t, "every=1s"+tt.keys)
			tt.stop(c.Nodes[0])
			for job := range strings.FieldsSeq(tt.jobs) {
				harness.WaitUntil(t, "the work of "+job+" is killed", func() bool {
					return !slices.ContainsFunc(c.Processes(), func(m harness.Process) bool { return m.Command == "sh work.sh "+job })
				})
				if got := c.FileText("home/" + job); got != "started\nterm\n" {
					t.Errorf("the work of %s recorded %q, want one SIGTERM", job, got)
				}
			}
		})
	}
}

func TestCronBackgroundWorkNeverOverlapsEpochs(t *testing.T) {
	t.Parallel()
	for name, inject := range map[string]func(*faultCluster) func(){"node killed": killNode, "guardian killed": killGuardian, "partition": partitionLord} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			f := newFaultCluster(t, clusterSetup{
				virtualNetwork: true,
				anyLord:        true, // the work delays preemption
				run:            []string{"plain"},
				ini:            "cron2 = name=work,legion=l,every=1s,unique=1 (sleep 1 && exec BEATD no-term) &\n", // starts after the stop grace
				want:           map[string]int{"no-term": 1},
			})
			first := f.Nodes[0]
			harness.WaitUntil(t, "n1 is lord", func() bool {
				if f.Lord() == first {
					return true
				}
				f.Cohort("legion", "step-down", "l", "--to", first.Name, "--data", first.Data)
				return false
			})
			old := f.awaitLord(first)

			heal := inject(f)
			harness.WaitUntil(t, "the work runs in a new epoch", func() bool {
				epoch, _ := f.checker.NewestEpoch()
				return epoch > old && f.allDaemonsRun(epoch)
			})
			if heal != nil {
				heal()
			}
			f.WaitReady()
			f.stopAndVerify(false, 0)
		})
	}
}

func TestCronRunWaitsAcrossExecReload(t *testing.T) {
	t.Parallel()
	const (
		base    = "[cohort]\nlegion = l 100\n"
		job     = "cron2 = every=8000h,name="
		command = " touch $COHORT_JOB && until test -e finish; do sleep 0.05; done"
		kept    = base + job + "local" + command + "\n" + job + "lord,legion=l" + command + "\n" + job + "failing,legion=l" + command + " && exit 7\n"
	)
	c := harness.NewCluster(t, 3, kept+job+"removed,legion=l"+command+"\n", nil)
	c.StartHealthy()
	lord := c.WaitLord()
	(&faultCluster{Cluster: c}).guardianPID(lord)

	runs := map[string]*harness.Command{}
	for name := range strings.FieldsSeq("local lord failing removed") {
		runs[name] = lord.StartAdmin("cron run " + name)
		harness.WaitUntil(t, name+" runs", func() bool { return harness.Exists(filepath.Join(c.Dir, name)) })
	}

	lord.ReloadWith(kept+"harakiri = 1h\n", "exec")
	runs["removed"].Code()
	harness.WriteFile(t, filepath.Join(c.Dir, "finish"), "")
	runs["local"].Expect(0, "")
	runs["lord"].Expect(0, "")
	runs["failing"].Expect(1, "exit code 7")
	runs["removed"].Expect(1, "was removed")
}

func TestCronNamesLeftoverProcessAndItsAdviceWorks(t *testing.T) {
	t.Parallel()
	const ini = `[cohort]
legion = l $(VALOR)
legion-preempt-delay = l 0
daemons-stop-grace = 1s
alarm = file cmd:cat >>alarms
alarm-on = file cron-failed
cron2 = name=job,legion=l,unique=1,every=2s sh job.sh
cron2 = name=manual,legion=l,day=29,month=2,hour=0,minute=0 sh job.sh
`
	const script = "(sleep 1800.125; kill $$) &\nsleep 0.5\nkill $!\n"
	c := harness.StartWithOwnFiles(t, ini, map[string]string{"job.sh": ""})
	other := c.Nodes[0]
	lord := c.Nodes[2]
	harness.WaitUntil(t, "n3 is lord, and the job succeeds", func() bool { return strings.Contains(lord.Log.String(), "cron job finished") })
	harness.WriteFile(t, filepath.Join(c.Dir, "job.sh"), script)

	advice := regexp.MustCompile(`(?s)sleep \(pid (\d+)\).*kill those that still run on n3.*setsid`)
	namedPID := func(source string, text func() string) string {
		harness.WaitUntil(t, source+" names the process", func() bool { return advice.MatchString(text()) })
		if strings.Contains(text(), "1800.125") {
			t.Errorf("%s exposes an argument: %s", source, text())
		}
		return advice.FindStringSubmatch(text())[1]
	}

	manual := other.StartAdmin("cron run manual")
	harness.Output(t, c.Dir, "sh", "-c", "kill "+namedPID("cron run", manual.ErrOut.String))
	manual.Expect(0, "waiting for background work")

	namedPID("the log", lord.Log.String)
	namedPID("the refusal", other.StartAdmin("cron run job").ErrOut.String)
	pid := namedPID("the alarm", func() string { return c.FileText("alarms") })

	harness.WriteFile(t, filepath.Join(c.Dir, "job.sh"), strings.Replace(script, "(sleep", "(setsid sleep", 1))
	harness.Output(t, c.Dir, "sh", "-c", "kill "+pid)
	other.WaitAdminOutput("cron history job", `(?s) ok\n.* ok\n.*missed: background work`)
}
