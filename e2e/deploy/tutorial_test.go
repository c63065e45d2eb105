//go:build compose

package deploy

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/e2e/internal/harness"
)

var tutorialNodes = []string{"node1", "node2", "node3"}

// TestTutorial installs the .deb package on three machines with systemd, and runs every command of docs/tutorial.md as
// written. It compares their output with the page, and checks the promises that have no command.
func TestTutorial(t *testing.T) {
	steps := readTutorial(t)
	m := startGuideMachines(t, "", "node1", "node2", "node3", "workstation")

	var link string
	after := map[string]func(){
		"2. Create the configuration": func() {
			for _, node := range tutorialNodes {
				m.expect(node, "sudo sh -c 'cd /etc/cohort && stat -c \"%n %U:%G %a\" *'", "admin-token cohort:cohort 600\ncohort.ini root:cohort 640\nsecret cohort:cohort-gateway 640")
				m.expect(node, "sudo -u cohort cohort check /etc/cohort/cohort.ini", "...no errors, 0 notices")
			}
		},
		"5. Run a scheduler on exactly one machine": func() { m.expectScheduler("node1") },
		"6. Open the dashboard": func() {
			page, token, _ := strings.Cut(link, "#token=")
			m.expect("workstation", "curl -fsS "+page, "...<title>...")
			m.expect("workstation", "curl -fsS -H 'Authorization: Bearer "+token+"' "+page+"v1/token", `..."admin"...`)
		},
		"7. Rehearse a failover": func() {
			m.eventually("node3", "sudo cohort status >/dev/null && sudo cohort logs scheduler -n 1", "...running jobs on node1")
			m.expectScheduler("node1")
		},
	}

	for i, s := range steps {
		switch machine := s.machines[0]; {
		case readOnlyCommands.MatchString(s.script):
			t.Logf("%s$ %s\n%s", machine, s.script, m.eventually(machine, s.script, s.output))
		case machine == "workstation":
			link = m.expect(machine, s.script, s.output)
		default:
			for _, machine := range s.machines {
				m.expect(machine, s.script, s.output)
			}
		}

		if strings.Contains(s.output, "running jobs on node...") {
			m.eventually("node3", "sudo cohort logs scheduler -n 1 | grep -c 'jobs on node[23]'", "...\n1")
			m.expectScheduler(m.expect("node3", `sudo cohort legion | awk '$4 == "lord" {print $1}'`, ""))
		}
		if check := after[s.section]; check != nil && (i+1 == len(steps) || steps[i+1].section != s.section) {
			check()
			delete(after, s.section)
		}
	}

	for section := range after {
		t.Errorf("the tutorial has no commands under %q", section)
	}

	// The same files must work on a machine that the configuration does not name.
	m.expect("workstation", "pkill -x ssh\n"+steps[0].script, "") // the tunnel uses the dashboard's port
	m.expect("node1", "sudo tar -cC /srv . | ssh workstation sudo tar -xC /srv", "")
	m.expect("node1", "sudo tar -cC /etc/cohort cohort.ini secret admin-token | ssh workstation sudo tar -xkC /etc/cohort", "")
	m.expect("workstation", "sudo systemctl start cohort", "")
	m.eventually("workstation", "sudo cohort legion", "legion jobs: node1 is lord...workstation  100  node1")
}

// readOnlyCommands matches a script that only inspects the cluster. A reader would repeat it until the cluster is ready.
var readOnlyCommands = regexp.MustCompile(`\A(sudo cohort (status|legion|logs|events)\b.*\n?)+\z`)

// tutorialStep is an sh block of the tutorial, with the text block that follows it.
type tutorialStep struct {
	section  string
	machines []string
	script   string
	output   string // empty if the page shows none
}

// readTutorial returns the steps in order.
func readTutorial(t *testing.T) (steps []tutorialStep) {
	page, err := os.ReadFile("../../docs/tutorial.md")
	if err != nil {
		t.Fatal(err)
	}

	places := map[string][]string{"every machine": tutorialNodes, "node1": {"node1"}, "node3": {"node3"}, "your workstation": {"workstation"}}
	block := regexp.MustCompile("(?s)```sh\n# On ([^\n]*)\n(.*?)\n```\n(?:```text\n(.*?)\n```\n)?")
	for section := range strings.SplitSeq(string(page), "\n## ") {
		title, _, _ := strings.Cut(section, "\n")
		if strings.Contains(block.ReplaceAllString(section, ""), "```") {
			t.Fatalf("%s: a code block is neither a command with its machine nor the output of one", title)
		}

		for _, b := range block.FindAllStringSubmatch(section, -1) {
			machines := places[b[1]]
			if machines == nil {
				t.Fatalf("%s: unknown machine %q", title, b[1])
			}
			steps = append(steps, tutorialStep{title, machines, b[2], b[3]})
		}
	}
	return steps
}

// pageMatch returns the first group of the first match of pattern in a page.
func pageMatch(t *testing.T, page, pattern string) string {
	t.Helper()
	match := regexp.MustCompile(pattern).FindStringSubmatch(page)
	if match == nil {
		t.Fatalf("the page has nothing that matches %q", pattern)
	}
	return match[1]
}

// guideMachines are the machines of a reader who follows a guide.
type guideMachines struct {
	t      *testing.T
	byName map[string]*systemdMachine
}

// startGuideMachines boots the machines, and copies the .deb package into dir below the user's home directory on each.
// A machine maps its own name to 127.0.1.1, as the Debian installer does, and has a second interface.
func startGuideMachines(t *testing.T, dir string, names ...string) *guideMachines {
	c, deb := bootSystemdMachines(t, names...)
	g := &guideMachines{t, map[string]*systemdMachine{}}
	for _, m := range c.machines {
		g.byName[m.name] = m
		hosts := "127.0.0.1 localhost\n127.0.1.1 " + m.name + "\n"
		for i, other := range c.machines {
			if other != m {
				hosts += fmt.Sprintln(c.network.Ports[i].Addr, other.name)
			}
		}

		harness.WriteFile(t, m.path("/etc/hosts"), hosts)
		m.run(t, "chmod 644 /etc/hosts; systemctl start ssh; ip link add other up type bridge; ip address add 192.168.7.1/24 dev other")
		hostOutput(t, "install", "-D", "-m", "644", deb, m.path(filepath.Join("/home/alice", dir, filepath.Base(deb))))
		t.Cleanup(func() {
			if t.Failed() {
				log, _ := m.try("journalctl -n 40")
				t.Logf("journal of %s:\n%s", m.name, log)
			}
		})
	}
	return g
}

// run runs a script as the user, in the user's home directory. It stops at the first command that fails.
func (m *guideMachines) run(machine, script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 5*time.Minute)
	defer cancel()
	// The output goes to a file, because background processes would keep a pipe open.
	const wrapper = `cd; out=$(mktemp); bash -e -o pipefail -c "$1" >$out 2>&1; code=$?; cat $out; exit $code`
	cmd := exec.CommandContext(ctx, "nsenter", "-t", strconv.Itoa(m.byName[machine].pid), "-a",
		"setpriv", "--reuid", "alice", "--regid", "alice", "--init-groups", "--reset-env", "sh", "-c", wrapper, "sh", script)
	out, err := cmd.CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// expect runs a script once. It must succeed, and print want unless that is empty.
func (m *guideMachines) expect(machine, script, want string) string {
	m.t.Helper()
	out, err := m.run(machine, script)
	if err != nil || want != "" && !matchesTutorial(out, want) {
		m.t.Fatalf("%s$ %s\nerror: %v\nprinted:\n%s\nwant:\n%s", machine, script, err, out, want)
	}
	return out
}

// eventually repeats a script until it prints want. It ignores the exit code, which is not 0 while a node is down.
func (m *guideMachines) eventually(machine, script, want string) string {
	m.t.Helper()
	for deadline := time.Now().Add(90 * time.Second); ; time.Sleep(time.Second) {
		out, err := m.run(machine, script)
		if matchesTutorial(out, want) {
			return out
		}
		if time.Now().After(deadline) {
			m.t.Fatalf("%s$ %s\nerror: %v\nprinted:\n%s\nwant:\n%s", machine, script, err, out, want)
		}
	}
}

// expectScheduler checks in the process tables that the scheduler runs on the lord and on no other node.
func (m *guideMachines) expectScheduler(lord string) {
	m.t.Helper()
	m.eventually(lord, "pgrep -fc '^sh /srv/scheduler.sh'", "1")
	for _, node := range tutorialNodes {
		out := m.expect(node, `cat /proc/[0-9]*/cmdline 2>/dev/null | tr '\0' ' ' || true`, "")
		if runs := strings.Contains(out, "sh /srv/scheduler.sh"); runs != (node == lord) {
			m.t.Fatalf("scheduler on %s: %t, want it on %s only; processes: %s", node, runs, lord, out)
		}
	}
}

// matchesTutorial reports whether got matches want, in which "..." matches any text and the width of columns is ignored.
func matchesTutorial(got, want string) bool {
	expr := strings.ReplaceAll(regexp.QuoteMeta(want), `\.\.\.`, `(?s:.*)`)
	expr = regexp.MustCompile(" {2,}").ReplaceAllString(expr, " {2,}")
	return regexp.MustCompile(`\A` + expr + `\z`).MatchString(got)
}
