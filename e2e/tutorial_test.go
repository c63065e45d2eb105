//go:build compose

package e2e

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// tutorialImage provides the tutorial's prerequisites: curl, and a user with sudo and ssh. It includes Python, as a
// standard Debian installation does.
const tutorialImage = `FROM debian:bookworm-slim
RUN apt-get update -qq && apt-get install -qq -y --no-install-recommends curl sudo openssh-server openssh-client
RUN useradd -m -s /bin/bash alice && echo 'alice ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/alice && mkdir -p /run/sshd
RUN su alice -c 'ssh-keygen -q -t ed25519 -N "" -f ~/.ssh/id_ed25519 && cp ~/.ssh/id_ed25519.pub ~/.ssh/authorized_keys'
RUN printf 'StrictHostKeyChecking accept-new\nLogLevel ERROR\n' >/etc/ssh/ssh_config.d/test.conf
RUN echo force-unsafe-io >/etc/dpkg/dpkg.cfg.d/test && apt-get install -qq -y --no-install-recommends python3
CMD ["/usr/sbin/sshd", "-D"]
`

var tutorialNodes = []string{"node1", "node2", "node3"}

// TestTutorial installs the .deb package in three containers, and runs the commands of docs/tutorial.md as written,
// except those for systemd. It compares their output with the page, and checks the promises that have no command.
func TestTutorial(t *testing.T) {
	steps := readTutorial(t)
	m := startTutorialMachines(t)

	var link string
	after := map[string]func(){
		"2. Create the configuration": func() {
			for _, node := range tutorialNodes {
				m.expect(node, "sudo sh -c 'cd /etc/cohort && stat -c \"%n %U:%G %a\" *'", "admin-token cohort:cohort 600\ncohort.ini root:cohort 640\nsecret cohort:cohort 600")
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
		case strings.Contains(s.script, "apt-get"):
			m.runInParallel(s.machines, s.script)
		case readOnlyCommands.MatchString(s.script):
			t.Logf("%s$ %s\n%s", machine, s.script, m.eventually(machine, s.script, s.output))
		case machine == "workstation":
			link = m.expect(machine, s.script, s.output)
		default:
			for _, machine := range s.machines {
				m.expect(machine, s.script, s.output)
			}
		}
		if strings.Contains(s.output, "running jobs on node2") {
			m.expectScheduler("node2")
		}
		if check := after[s.section]; check != nil && (i+1 == len(steps) || steps[i+1].section != s.section) {
			check()
			delete(after, s.section)
		}
	}
	for section := range after {
		t.Errorf("the tutorial has no commands under %q", section)
	}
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

// readTutorial returns the steps that apply without systemd.
func readTutorial(t *testing.T) (steps []tutorialStep) {
	page, err := os.ReadFile("../docs/tutorial.md")
	if err != nil {
		t.Fatal(err)
	}
	places := map[string][]string{"every machine": tutorialNodes, "node1": {"node1"}, "node3": {"node3"}, "your workstation": {"workstation"}}
	block := regexp.MustCompile("(?s)```sh\n# On ([^\n]*)\n(.*?)\n```\n(?:```text\n(.*?)\n```\n)?")
	for _, section := range strings.Split(string(page), "\n## ") {
		title, _, _ := strings.Cut(section, "\n")
		if strings.Contains(block.ReplaceAllString(section, ""), "```") {
			t.Fatalf("%s: a code block is neither a command with its machine nor the output of one", title)
		}
		for _, b := range block.FindAllStringSubmatch(section, -1) {
			if strings.HasSuffix(b[1], ", with systemd") {
				continue
			}
			machines := places[strings.TrimSuffix(b[1], ", without systemd")]
			if machines == nil {
				t.Fatalf("%s: unknown machine %q", title, b[1])
			}
			steps = append(steps, tutorialStep{title, machines, b[2], b[3]})
		}
	}
	return steps
}

// tutorialMachines is a container for each node, and one for the reader's workstation.
type tutorialMachines struct {
	t    *testing.T
	name string // of the image and the network, and the prefix of the containers
}

func startTutorialMachines(t *testing.T) *tutorialMachines {
	m := &tutorialMachines{t: t, name: fmt.Sprintf("cohorttutorial%d", os.Getpid())}
	dir := t.TempDir()
	m.host("make", "-C", "..", "dist", "ARCHS=amd64", "DIST="+dir)
	debs, _ := filepath.Glob(filepath.Join(dir, "*.deb")) // the pattern is valid
	if len(debs) != 1 {
		t.Fatalf("make dist built %q, want one .deb", debs)
	}
	image := t.TempDir()
	if err := os.WriteFile(filepath.Join(image, "Dockerfile"), []byte(tutorialImage), 0o600); err != nil {
		t.Fatal(err)
	}
	m.host("docker", "build", "-q", "-t", m.name, image)
	t.Cleanup(func() { m.host("docker", "rmi", "--no-prune", m.name) }) // the layers speed up the next run
	for _, network := range []string{m.name, m.name + "-other"} {
		m.host("docker", "network", "create", network)
		t.Cleanup(func() { m.host("docker", "network", "rm", network) })
	}
	for _, machine := range append(slices.Clone(tutorialNodes), "workstation") {
		container := m.name + "-" + machine
		m.host("docker", "run", "-d", "--init", "--name", container, "--hostname", machine, "--network", m.name, "--network-alias", machine, m.name)
		t.Cleanup(func() {
			if t.Failed() && machine != "workstation" {
				log, _ := m.run(machine, "sudo tail -n 40 /var/lib/cohort/log")
				t.Logf("log of %s:\n%s", machine, log)
			}
			m.host("docker", "rm", "-f", container)
		})
		m.host("docker", "cp", debs[0], container+":/home/alice/")
	}

	// node2 has a second interface, and maps its name to 127.0.1.1 as the Debian installer does.
	m.host("docker", "network", "connect", m.name+"-other", m.name+"-node2")
	m.expect("node2", `printf '127.0.0.1 localhost\n127.0.1.1 node2\n' | sudo tee /etc/hosts`, "")
	return m
}

// host runs a command outside the containers.
func (m *tutorialMachines) host(command ...string) {
	m.t.Helper()
	if out, err := exec.Command(command[0], command[1:]...).CombinedOutput(); err != nil {
		m.t.Fatalf("%q: %v\n%s", command, err, out)
	}
}

// run runs a script in the user's home directory on a machine. It stops at the first command that fails.
func (m *tutorialMachines) run(machine, script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Minute)
	defer cancel()
	// The output goes to a file, because background processes would keep a pipe open.
	const wrapper = `out=$(mktemp); bash -e -o pipefail -c "$1" >$out 2>&1; code=$?; cat $out; exit $code`
	out, err := exec.CommandContext(ctx, "docker", "exec", "-u", "alice", "-w", "/home/alice", m.name+"-"+machine, "sh", "-c", wrapper, "sh", script).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

// runInParallel runs a script on several machines at once. It must succeed on all.
func (m *tutorialMachines) runInParallel(machines []string, script string) {
	var wg sync.WaitGroup
	for _, machine := range machines {
		wg.Go(func() {
			if out, err := m.run(machine, script); err != nil {
				m.t.Errorf("%s$ %s\nerror: %v\nprinted:\n%s", machine, script, err, out)
			}
		})
	}
	wg.Wait()
	if m.t.Failed() {
		m.t.FailNow()
	}
}

// expect runs a script once. It must succeed, and print want unless that is empty.
func (m *tutorialMachines) expect(machine, script, want string) string {
	m.t.Helper()
	out, err := m.run(machine, script)
	if err != nil || want != "" && !matchesTutorial(out, want) {
		m.t.Fatalf("%s$ %s\nerror: %v\nprinted:\n%s\nwant:\n%s", machine, script, err, out, want)
	}
	return out
}

// eventually repeats a script until it prints want. It ignores the exit code, which is not 0 while a node is down.
func (m *tutorialMachines) eventually(machine, script, want string) string {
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
func (m *tutorialMachines) expectScheduler(lord string) {
	m.t.Helper()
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
