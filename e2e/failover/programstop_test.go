//go:build integration

package failover

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

// stopWrappers are the commands behind which a worker runs, by name. WORKER stands for the worker's command.
var stopWrappers = map[string]string{
	"plain":        "WORKER",
	"cd":           "cd . && WORKER",
	"script":       "sh script.sh WORKER",
	"flock":        "flock NAME.flock WORKER",
	"timeout":      "timeout 1h WORKER",
	"cd-timeout":   "cd . && timeout 1h WORKER",
	"forwarder":    "/usr/bin/python3 -S forward.py WORKER",
	"cd-forwarder": "cd . && /usr/bin/python3 -S forward.py WORKER",
}

// stopCase is one way to stop one kind of program.
type stopCase struct {
	// option configures the program of one wrapper. NAME stands for the name of the wrapper, and COMMAND for its command.
	// Each program of a legion has the legion NAME to itself.
	option   string
	wrappers map[string]string // nil means stopWrappers
	signal   string            // that the worker must receive; empty means SIGTERM

	start func(s *stopRun, name string) // starts a program that does not start with the node; may be nil
	stop  func(s *stopRun)              // returns once cohort reports that all programs have stopped
}

// stopRun is a cluster whose first node runs the programs of a stopCase.
type stopRun struct {
	*harness.Cluster
	node      *harness.Node
	grace     time.Duration
	commands  map[string]string // of the programs, by name
	clients   []*harness.Command
	keyboards []io.Writer
}

func stopCases() map[string]stopCase {
	const (
		daemon       = "attach-daemon2 = name=NAME,cmd=COMMAND"
		quitDaemon   = "attach-daemon2 = name=NAME,stopsignal=QUIT,cmd=COMMAND"
		intDaemon    = "attach-daemon2 = name=NAME,stopsignal=INT,cmd=COMMAND"
		pidDaemon    = "attach-daemon2 = name=NAME,pidfile=NAME.pid,daemonize=yes,cmd=COMMAND"
		legionDaemon = "legion-attach-daemon2 = NAME name=NAME,cmd=COMMAND"
		app          = "app = name=NAME,mount=/NAME,cmd=COMMAND"
		mule         = "mule = name=NAME,cmd=COMMAND"
		cron         = "cron2 = name=NAME,month=1,day=1,hour=0,minute=0 COMMAND"
		legionCron   = "cron2 = name=NAME,legion=NAME,month=1,day=1,hour=0,minute=0 COMMAND"
		touch        = "touch-exec = NAME.trigger COMMAND"
		legionTouch  = "legion-touch-exec = NAME NAME.trigger COMMAND"
		lordHook     = "legion-lord = NAME cmd:COMMAND"
	)
	withHarakiri := func(option string) string { return strings.Replace(option, "name=", "harakiri=4,name=", 1) }
	only := func(names ...string) map[string]string {
		wrappers := maps.Clone(stopWrappers)
		maps.DeleteFunc(wrappers, func(name, _ string) bool { return !slices.Contains(names, name) })
		return wrappers
	}

	// A shell neither forwards SIGINT nor exits before its command, and timeout leaves the shell's process group.
	keyboardWrappers := only("plain", "cd", "script", "flock", "timeout", "forwarder", "cd-forwarder")
	groupWrappers := only("plain", "cd", "script", "flock", "timeout", "forwarder")
	helper := map[string]string{"helper": "WORKER & exec sleep 1000"} // the shell starts it with SIGINT ignored
	background := map[string]string{"background": "WORKER &", "trap": "sh trap.sh WORKER &"}
	agent := map[string]string{"agent": "setsid WORKER & exec sleep 1000"}

	shutDown, handOver, restart := (*stopRun).shutDown, (*stopRun).handOver, (*stopRun).restart
	runCron, touchTrigger, lock := (*stopRun).runCron, (*stopRun).touchTrigger, (*stopRun).lock
	return map[string]stopCase{
		"daemon/shutdown":              {option: daemon, stop: shutDown},
		"daemon/restart":               {option: daemon, stop: restart},
		"daemon/restart and shutdown":  {option: daemon, stop: (*stopRun).shutDownDuringRestart},
		"daemon with QUIT/shutdown":    {option: quitDaemon, wrappers: groupWrappers, signal: "SIGQUIT", stop: shutDown},
		"daemon with helper/shutdown":  {option: intDaemon, wrappers: helper, stop: shutDown},
		"daemon with helper/restart":   {option: intDaemon, wrappers: helper, stop: restart},
		"daemon with pidfile/shutdown": {option: pidDaemon, stop: shutDown},
		"daemon with pidfile/restart":  {option: pidDaemon, stop: restart},
		"legion daemon/shutdown":       {option: legionDaemon, stop: shutDown},
		"legion daemon/handover":       {option: legionDaemon, stop: handOver},
		"legion daemon/restart":        {option: legionDaemon, stop: restart},
		"app/shutdown":                 {option: app, stop: shutDown},
		"app/restart":                  {option: app, stop: restart},
		"mule/shutdown":                {option: mule, stop: shutDown},
		"mule/restart":                 {option: mule, stop: restart},
		"cron/shutdown":                {option: cron, start: runCron, stop: shutDown},
		"cron/harakiri":                {option: withHarakiri(cron), start: runCron, stop: (*stopRun).awaitClients},
		"cron with agent/shutdown":     {option: cron, wrappers: agent, start: runCron, stop: shutDown},
		"background work/shutdown":     {option: cron, wrappers: background, start: runCron, stop: shutDown},
		"legion cron/shutdown":         {option: legionCron, start: runCron, stop: shutDown},
		"legion cron/handover":         {option: legionCron, start: runCron, stop: handOver},
		"legion cron/harakiri":         {option: withHarakiri(legionCron), start: runCron, stop: (*stopRun).awaitClients},
		"touch-exec/shutdown":          {option: touch, start: touchTrigger, stop: shutDown},
		"touch-exec/timeout":           {option: touch + "\ntouch-exec-timeout = 4s", start: touchTrigger, stop: (*stopRun).awaitTimeouts},
		"touch-exec lingers/shutdown":  {option: touch, wrappers: background, start: touchTrigger, stop: shutDown},
		"legion-touch-exec/handover":   {option: legionTouch, start: touchTrigger, stop: handOver},
		"lord hook/shutdown":           {option: lordHook, stop: shutDown},
		"lord hook/handover":           {option: lordHook, stop: handOver},
		"finished lord hook/handover":  {option: lordHook + "\nlegion-attach-daemon = NAME sleep 1000", wrappers: background, stop: handOver},
		"lock/shutdown":                {start: lock, stop: shutDown},
		"lock/SIGTERM":                 {start: lock, stop: (*stopRun).terminateClients},
		"lock/Ctrl-C":                  {wrappers: keyboardWrappers, signal: "SIGINT", start: (*stopRun).lockOnTerminal, stop: (*stopRun).pressCtrlC},
	}
}

// Each way to stop each kind of program gives its worker one signal and the grace period, whatever runs in front of the
// worker. The stop ends as soon as the worker has exited, and kills a worker that does not.
func TestEveryProgramGetsOneSignalAndItsGrace(t *testing.T) {
	testenv.RequireProgram(t, "/usr/bin/python3")
	for name, tt := range stopCases() {
		t.Run(name+"/exits", func(t *testing.T) {
			t.Parallel()
			s := startStopRun(t, tt, name, 25*time.Second, false)
			if took := s.stopAndCheck(tt); took >= s.grace {
				t.Errorf("the stop took %v, and so waited for the grace period of %v", took, s.grace)
			}
		})

		t.Run(name+"/never exits", func(t *testing.T) {
			t.Parallel()
			s := startStopRun(t, tt, name, 4*time.Second, true)
			if took := s.stopAndCheck(tt); took < s.grace {
				t.Errorf("the stop took %v, less than the grace period of %v", took, s.grace)
			}
		})
	}
}

// startStopRun starts the cluster and the programs, and waits until each worker is ready for its signal.
func startStopRun(t *testing.T, tt stopCase, caseName string, grace time.Duration, neverExit bool) *stopRun {
	s := &stopRun{grace: grace, commands: map[string]string{}}
	wrappers := tt.wrappers
	if wrappers == nil {
		wrappers = stopWrappers
	}

	ini := fmt.Sprintf("[cohort]\ndaemons-stop-grace = %v\n", grace)
	hasLegions := strings.Contains(tt.option, "legion")
	for name, wrapper := range wrappers {
		s.commands[name] = strings.NewReplacer("NAME", name, "WORKER", "/usr/bin/python3 -S worker.py "+name).Replace(wrapper)
		ini += strings.NewReplacer("NAME", name, "COMMAND", s.commands[name]).Replace(tt.option) + "\n"
		if hasLegions {
			ini += fmt.Sprintf("legion-timing = %s stop-grace=%v\n", name, grace)
		}
	}

	nodes := 1
	if strings.HasSuffix(caseName, "handover") {
		nodes = 2
	}
	s.Cluster = harness.NewCluster(t, nodes, ini, nil)
	s.node = s.Nodes[0]
	for i, p := range s.Nodes {
		p.Args = []string{"--app-socket", filepath.Join(s.Dir, p.Name+".sock")}
		for name := range wrappers {
			if hasLegions {
				p.Args = append(p.Args, "--legion", fmt.Sprint(name, " ", 100-i))
			}
		}
	}

	if err := os.CopyFS(s.Dir, os.DirFS("testdata/stop")); err != nil {
		t.Fatal(err)
	}
	harness.WriteFile(t, filepath.Join(s.Dir, "script.sh"), "\"$@\"\necho finished\n")
	harness.WriteFile(t, filepath.Join(s.Dir, "trap.sh"), "trap exit TERM\n\"$@\"\n")
	if neverExit {
		harness.WriteFile(t, filepath.Join(s.Dir, "never-exit"), "")
	}

	s.StartAll()
	s.WaitReady()
	if tt.start != nil {
		s.awaitLegions()
		for name := range wrappers {
			tt.start(s, name)
		}
	}
	s.awaitLogs(1)
	return s
}

// awaitLegions waits until the first node is the lord of all legions.
func (s *stopRun) awaitLegions() {
	harness.WaitUntil(s.T, "the first node is lord", func() bool {
		status, err := s.node.Status()
		for _, legion := range status.Legions {
			if !legion.IsLord {
				return false
			}
		}
		return err == nil
	})
}

// awaitLogs waits until each worker has logged this number of events.
func (s *stopRun) awaitLogs(events int) {
	for name := range s.commands {
		harness.WaitUntil(s.T, "the log of "+name, func() bool { return len(strings.Fields(s.FileText(name+".log"))) >= events })
	}
}

// stopAndCheck stops the programs, checks what each worker has logged, and returns how long the stop took.
func (s *stopRun) stopAndCheck(tt stopCase) time.Duration {
	begin := time.Now()
	tt.stop(s)
	took := time.Since(begin)

	signal := cmp.Or(tt.signal, "SIGTERM")
	for name := range s.commands {
		if isLocked(s.T, filepath.Join(s.Dir, name+".log")) {
			s.T.Errorf("%s: the worker is still running", name)
		}

		events := strings.Fields(s.FileText(name + ".log"))
		got := slices.Clone(events)
		want := []string{"start", signal, "cleaned"}
		if strings.Contains(name, "forwarder") || strings.Contains(name, "timeout") {
			want[1] = "forwarded"
		}
		if i := slices.Index(got, signal); name == "timeout" && i >= 0 {
			got = slices.Delete(got, i, i+1) // timeout forwards within its group, which cohort signals at once or before SIGKILL
			got = slices.Insert(got, 1, "forwarded")
		}
		if strings.Contains(name, "timeout") {
			got = slices.Compact(got) // it signals both its child and its process group
		}

		if !slices.Equal(got, want) {
			s.T.Errorf("%s: the worker logged %q, want %q", name, events, want)
		}
	}
	return took
}

// isLocked reports whether the first run of a worker holds the lock on its log.
func isLocked(t *testing.T, path string) bool {
	f, err := os.Open(path)
	if err != nil {
		t.Fatal(err)
	}
	defer f.Close()

	return syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB) != nil
}

// runCron repeats its command until the job runs, because a new lord refuses it until its guardian has started.
func (s *stopRun) runCron(name string) {
	var client *harness.Command
	harness.WaitUntil(s.T, "the start of job "+name, func() bool {
		if client == nil || client.Exited() {
			client = s.node.StartAdmin("cron run " + name)
		}
		return harness.Exists(filepath.Join(s.Dir, name+".log"))
	})
	s.clients = append(s.clients, client)
}

func (s *stopRun) touchTrigger(name string) {
	harness.WriteFile(s.T, filepath.Join(s.Dir, name+".trigger"), "")
}

// lockCommand returns the shell command that runs a program under cohort lock.
func (s *stopRun) lockCommand(name string) string {
	command := s.commands[name]
	if strings.Contains(command, "&&") {
		command = "sh -c '" + command + "'"
	}
	return fmt.Sprintf("exec cohort lock %s --stop-grace %v -- %s", name, s.grace, command)
}

func (s *stopRun) lock(name string) {
	s.clients = append(s.clients, s.node.AppCommand("sh", "-c", s.lockCommand(name)).Launch())
}

func (s *stopRun) lockOnTerminal(name string) {
	client := s.node.AppCommand(testenv.RequireProgram(s.T, "script"), "-qec", s.lockCommand(name), "/dev/null")
	keyboard, err := client.StdinPipe()
	if err != nil {
		s.T.Fatal(err)
	}
	s.keyboards = append(s.keyboards, keyboard)
	s.clients = append(s.clients, client.Launch())
}

func (s *stopRun) shutDown() { s.node.Stop() }

func (s *stopRun) handOver() {
	if drain := s.node.StartAdmin("drain --force --wait 0"); drain.Code() != 0 {
		s.T.Errorf("drain: %s%s", &drain.Out, &drain.ErrOut)
	}
}

func (s *stopRun) beginRestarts() {
	for name := range s.commands {
		s.clients = append(s.clients, s.node.StartAdmin("daemons restart --settle 0 "+name))
	}
}

func (s *stopRun) restart() {
	s.beginRestarts()
	for _, client := range s.clients {
		if client.Code() != 0 {
			s.T.Errorf("%q: %s%s", client.Args, &client.Out, &client.ErrOut)
		}
	}
}

func (s *stopRun) shutDownDuringRestart() {
	s.beginRestarts()
	s.awaitLogs(2)
	s.shutDown()
}

func (s *stopRun) awaitClients() {
	for _, client := range s.clients {
		client.Code()
	}
}

func (s *stopRun) awaitTimeouts() {
	harness.WaitUntil(s.T, "all commands have timed out", func() bool {
		return strings.Count(s.node.Log.String(), "timed out") >= len(s.commands)
	})
}

func (s *stopRun) terminateClients() {
	for _, client := range s.clients {
		signalPID(s.T, client.Process.Pid, syscall.SIGTERM)
	}
	s.awaitClients()
}

func (s *stopRun) pressCtrlC() {
	for _, keyboard := range s.keyboards {
		io.WriteString(keyboard, "\x03")
	}
	s.awaitClients()
}
