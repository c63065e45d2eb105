//go:build compose

package deploy

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cohortd/cohort/api"
	"github.com/cohortd/cohort/e2e/internal/docpage"
	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/reaper"
	"github.com/cohortd/cohort/internal/testenv"
)

// maxFailover is the longest that a legion may be without a lord after a machine fails: the lease wait, one raft
// election and one second of slack.
const maxFailover = 5100*time.Millisecond + 1500*time.Millisecond + time.Second

// preferredLord is the node with the highest valor. It takes over if another node was elected before it started.
const preferredLord = "n1"

// TestComposeLimitAndFailover is the container test of the CI run: one limit over three containers, then the lord is killed.
func TestComposeLimitAndFailover(t *testing.T) { composeUpAndKillLord(t) }

// composeUpAndKillLord starts the shipped docker-compose.yml, checks the limit, and kills and restarts the lord's
// container. It returns the running containers and the first lord's epoch.
func composeUpAndKillLord(t *testing.T) (*composeProject, uint64) {
	c := newComposeProject(t)
	c.must("up", "-d", "--build")
	c.wait(90*time.Second, "three healthy nodes, one lord and its memcached", func() bool { return c.lord() == preferredLord && c.healthy() == 3 && c.runsDaemon(preferredLord) })
	c.checkSingleDaemon(preferredLord)
	flooded := time.Now()

	c.step("the limit is shared by three nodes", func(t *testing.T) {
		if passed, blocked := c.sendRequests(10); passed != 10 || blocked != 20 {
			t.Errorf("30 requests over three nodes: %d passed and %d were blocked, want 10 and 20", passed, blocked)
		}
	})

	c.step("every node publishes the lord's memcached and the dashboard on loopback", func(t *testing.T) {
		for _, n := range allNodes {
			published := strings.Split(c.docker("port", c.id(n)), "\n")
			for port, want := range map[string]string{"11211": c.memcached[n], "7401": c.dashboard[n]} {
				got := slices.DeleteFunc(slices.Clone(published), func(line string) bool { return !strings.HasPrefix(line, port+"/") })
				if want = port + "/tcp -> 127.0.0.1:" + want; !slices.Equal(got, []string{want}) {
					t.Errorf("%s publishes %q, want only %q", n, got, want)
				}
			}
		}

		c.checkSharedMemcached(t, allNodes)
		c.checkDashboard(t)
	})

	c.cache(preferredLord, "inc", "visits")
	epoch := c.status(preferredLord).Legions[0].Epoch

	c.step("the lord's container is killed", func(t *testing.T) {
		c.must("kill", preferredLord)
		others := nodesExcept(preferredLord)
		took := c.wait(maxFailover, "a new lord runs memcached", func() bool { return c.lord(others...) != "" && c.runsDaemon(c.lord(others...)) })
		t.Logf("container killed: failover took %s", took.Round(10*time.Millisecond))
		c.checkSingleDaemon(c.lord(others...), others...)
		c.checkSharedMemcached(t, others)
		if _, blocked := c.sendRequestsTo(others, 4); blocked == 0 && time.Since(flooded) < 25*time.Second { // the limit window is 30 s
			t.Error("no request was blocked after the lord was killed, want the limit to persist")
		}
		if got := c.cache(others[0], "inc", "visits"); got != "2" {
			t.Errorf("visits = %s, want 2", got)
		}
		c.must("start", preferredLord)
		c.wait(60*time.Second, "the killed node rejoins", func() bool { return c.healthy() == 3 && c.lord() != "" })
	})

	return c, epoch
}

// TestComposeQuickStart runs the commands of the README, and then replaces both services as the Compose file says.
func TestComposeQuickStart(t *testing.T) {
	c := newComposeProject(t)
	steps := c.quickStartSteps()
	if len(steps) != 4 {
		t.Fatalf("the quick start has the sh blocks %q, want start, flood, kill and remove", steps)
	}

	settle := func(command string) {
		c.wait(90*time.Second, "a healthy cluster with one scheduler", func() bool {
			_, code := c.exec("n2", "cohort", "status")
			return code == 0 && c.healthy() == 3 && len(c.schedulers(command)) == 1
		})
	}

	c.shell(steps[0])
	settle("echo the scheduler")
	for _, n := range allNodes {
		if out, code := c.exec(n, "cohort", "check"); code != 0 || !strings.Contains(out, "data in /data") {
			t.Errorf("cohort check on %s exited with %d:\n%s", n, code, out)
		}
	}

	c.must("exec", "-T", "scheduler1", "cat", "/usr/share/doc/cohort/LICENSE", "/usr/share/doc/cohort/THIRD-PARTY-NOTICES")

	flood := c.shell(steps[1])
	if want := strings.Repeat("200 ", 10) + "429 429 "; flood != want {
		t.Errorf("the flood got %q, want %q", flood, want)
	}
	c.checkReadmeOutput(0, flood)

	c.checkSchedulerMoves(steps[2])

	c.replaceServices()
	c.must("up", "-d", "--build")
	settle("/bin/sh /jobs")
	if old := c.schedulers("echo the scheduler"); len(old) > 0 {
		t.Errorf("the old scheduler still runs beside %v", old)
	}

	c.wait(60*time.Second, "the own web service responds", func() bool {
		return c.shell("curl -s localhost:"+c.http["n3"]+"/own") == "GET /own HTTP/1.1"
	})
	if running := c.schedulers("/bin/sh /jobs"); len(running) != 1 {
		t.Errorf("the scheduler runs beside %v, want exactly one node", running)
	}

	// The output of docker exec is not a terminal, so it carries a backup.
	const restore = "docker run --rm -i cohort-demo restore - --data /data"
	if out := c.shell("docker compose exec n2 cohort backup - | " + restore); !strings.Contains(out, "now contains cluster") {
		t.Errorf("backup and restore:\n%s", out)
	}

	const run = "chmod %s %s; docker run --rm -v $PWD/examples/compose/web.ini:/web.ini -v %[2]s:/data cohort-demo run /web.ini"
	for _, mode := range []string{"755", "700"} {
		if out := c.shell(fmt.Sprintf(run, mode, t.TempDir())); !strings.Contains(out, "`sudo chown -R 7400:") {
			t.Errorf("another user's directory with mode %s as the volume:\n%s", mode, out)
		}
	}

	out := c.shell(steps[3])
	label := "label=com.docker.compose.project=" + c.project
	if left := c.docker("ps", "-aq", "--filter", label) + c.docker("volume", "ls", "-q", "--filter", label); left != "" {
		t.Errorf("the last step left %q:\n%s", left, out)
	}
}

// checkReadmeOutput checks that out has each line of the README's text block with the given index. Node names, durations and
// the widths of columns may differ.
func (c *composeProject) checkReadmeOutput(index int, out string) {
	varying := regexp.MustCompile(`\b(n\d|[\d.]+m?s)\b`)
	normalize := func(text string) string {
		return strings.Join(strings.Fields(varying.ReplaceAllString(text, "*")), " ")
	}

	blocks := regexp.MustCompile("(?s)```text\n(.*?)```").FindAllStringSubmatch(docpage.Read(c.t, "README.md"), -1)
	for line := range strings.Lines(blocks[index][1]) {
		if line != "...\n" && !strings.Contains(normalize(out), normalize(line)) {
			c.t.Errorf("the README shows %q, but the output is:\n%s", line, out)
		}
	}
}

// checkSchedulerMoves runs the README's failover, and compares its output with the processes in the containers.
func (c *composeProject) checkSchedulerMoves(script string) {
	before := c.schedulers("echo the scheduler")
	out := c.shell(script)
	after := c.schedulers("echo the scheduler")
	c.t.Log(out)
	if len(before) != 1 || len(after) != 1 || before[0] == after[0] {
		c.t.Fatalf("the scheduler ran beside %v and then beside %v, want two different nodes", before, after)
	}

	c.checkReadmeOutput(1, out)

	survivor := nodesExcept(before[0])[0]
	for _, want := range []string{
		`^The scheduler runs on ` + before[0] + `$`,
		`^scheduler +` + after[0] + ` `,
		`memcached`,
		`^http://127\.0\.0\.1:740` + survivor[1:] + `/#token=\S+$`,
	} {
		if !regexp.MustCompile("(?m)" + want).MatchString(out) {
			c.t.Errorf("the output does not match %s", want)
		}
	}
}

func TestComposeMisspelledSchedulerDegradesHealth(t *testing.T) {
	file := filepath.Join(t.TempDir(), "docker-compose.yml")
	harness.WriteFile(t, file, strings.Replace(docpage.Read(t, "docker-compose.yml"), `command: ["sh",`, `command: ["shh",`, 1))
	c := newComposeProject(t)
	c.file = file
	c.must("up", "-d", "--build")

	var out string
	defer func() { t.Log(out) }()
	c.wait(90*time.Second, "the status reports the scheduler", func() bool {
		var code int
		out, code = c.exec("n1", "cohort", "status")
		return code == 5 && strings.Contains(out, "required lock scheduler")
	})
}

// quickStartSteps returns the sh blocks of the README's quick start, with the project's ports.
func (c *composeProject) quickStartSteps() (steps []string) {
	readme, err := os.ReadFile("../../README.md")
	if err != nil {
		c.t.Fatal(err)
	}

	ports := strings.NewReplacer("8081", c.http["n1"], "8082", c.http["n2"], "8083", c.http["n3"])
	for _, block := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllSubmatch(readme, -1) {
		steps = append(steps, ports.Replace(string(block[1])))
	}
	return steps
}

// shell runs a script in which "docker compose" acts on the project, without a terminal. It ignores the exit code.
func (c *composeProject) shell(script string) string {
	const docker = `docker() {
		[ $1 = compose ] || { command docker "$@"; return; }
		verb=$2; shift 2; [ $verb = exec ] && [ $1 != -T ] && set -- -T "$@"; docker-compose $verb "$@"
	}`
	cmd := exec.Command("bash", "-c", docker+"\n"+script)
	cmd.Dir = "../.."
	cmd.Env = append(c.environ(), "COMPOSE_PROJECT_NAME="+c.project)
	out, _ := cmd.CombinedOutput()
	return string(out)
}

// ownWeb is an HTTP server that responds with the request line.
const ownWeb = `use IO::Socket::INET;
$SIG{TERM} = sub { exit };
my $server = IO::Socket::INET->new(LocalPort => 8000, Listen => 16, ReuseAddr => 1);
while (my $client = $server->accept) {
	my $line = <$client> =~ s/\r\n//r;
	1 while <$client> =~ /\S/;
	print $client "HTTP/1.0 200 OK\r\n\r\n$line";
}`

// replaceServices switches to a Compose file in which the web service and the scheduler are replaced as its comments say.
func (c *composeProject) replaceServices() {
	dir := c.t.TempDir()
	image := c.project + "-own"
	harness.WriteFile(c.t, filepath.Join(dir, "web"), ownWeb)
	harness.WriteFile(c.t, filepath.Join(dir, "jobs"), "while :; do sleep 1; done")
	harness.WriteFile(c.t, filepath.Join(dir, "Dockerfile"), "FROM debian:bookworm-slim\nCOPY web jobs /\nRUN chmod 644 /web /jobs\nUSER nobody")
	c.docker("build", "-q", "-t", image, dir)
	c.images = append(c.images, image)

	original, err := os.ReadFile(c.file)
	if err != nil {
		c.t.Fatal(err)
	}

	text := regexp.MustCompile(`SCHEDULER_IMAGE: .*\n( *)command: .*`).
		ReplaceAllString(string(original), "SCHEDULER_IMAGE: "+image+"\n${1}command: [/bin/sh, /jobs]")
	text = regexp.MustCompile(`image: .*\n( *)command: .*\n *pull_policy: .*`).ReplaceAllString(text, "image: "+image+"\n${1}command: [perl, /web]")
	c.file = filepath.Join(dir, "docker-compose.yml")
	harness.WriteFile(c.t, c.file, text)
	c.t.Cleanup(func() { c.file = shippedComposeFile }) // before the directory is removed
}

// schedulers returns the nodes beside which a process other than cohort runs with the given text in its arguments.
func (c *composeProject) schedulers(command string) (nodes []string) {
	for _, n := range allNodes {
		out, _ := exec.Command("docker", "top", c.id("scheduler"+n[1:]), "-eo", "pid,args").Output() // the container may be restarting
		for line := range strings.Lines(string(out)) {
			if strings.Contains(line, command) && !strings.Contains(line, "cohort") {
				nodes = append(nodes, n)
				break
			}
		}
	}
	return nodes
}

// TestCompose also partitions, pauses and restarts the containers.
func TestCompose(t *testing.T) {
	c, epoch := composeUpAndKillLord(t)

	c.step("the lord is disconnected from the network", func(t *testing.T) {
		// The node with the highest valor takes over again once it has been eligible for the preempt delay.
		c.wait(60*time.Second, "the node with the highest valor is lord again", func() bool { return c.lord() == preferredLord })
		others := nodesExcept(preferredLord)
		name := c.id(preferredLord)
		c.docker("network", "disconnect", c.project+"_default", name)
		took := c.wait(maxFailover, "a new lord runs memcached", func() bool { return c.lord(others...) != "" && c.runsDaemon(c.lord(others...)) })
		t.Logf("partition: failover took %s", took.Round(10*time.Millisecond))

		c.checkSingleDaemon(c.lord(others...))
		out, code := c.exec(preferredLord, "cohort", "cache", "inc", "visits", "--data", "/data")
		if code != 4 {
			t.Errorf("a write on the partitioned node exited with %d (%s), want 4", code, out)
		}
		if out, code := c.exec(preferredLord, "sh", "-c", c.docker("inspect", "--format", "{{index .Config.Healthcheck.Test 1}}", name)); code != 0 {
			t.Errorf("health check on the partitioned node exited with %d (%s)", code, out)
		}

		c.docker("network", "connect", "--alias", preferredLord, c.project+"_default", name)
		c.wait(60*time.Second, "the partitioned node rejoins", func() bool { return c.allSeeMembers(3) && c.healthy() == 3 })
		if got := c.cache(preferredLord, "get", "visits"); got != "2" {
			t.Errorf("visits = %s after the refused write, want 2", got)
		}
	})

	c.step("the lord's container is paused", func(t *testing.T) {
		c.wait(60*time.Second, "the node with the highest valor is lord again", func() bool { return c.lord() == preferredLord })
		others := nodesExcept(preferredLord)
		name := c.id(preferredLord)
		c.docker("pause", name)
		took := c.wait(maxFailover, "a new lord runs memcached", func() bool { return c.lord(others...) != "" && c.runsDaemon(c.lord(others...)) })
		t.Logf("pause: failover took %s", took.Round(10*time.Millisecond))
		c.docker("unpause", name)
		gone := c.wait(time.Second, "the paused node's memcached exits", func() bool { return !c.runsDaemon(preferredLord) })
		t.Logf("pause: the old daemon exited %s after the container resumed", gone.Round(10*time.Millisecond))
		c.checkSingleDaemon(c.lord(others...))
		c.wait(60*time.Second, "the paused node rejoins", func() bool { return c.allSeeMembers(3) && c.healthy() == 3 })
	})

	c.step("all containers are restarted", func(t *testing.T) {
		c.must("stop", "--timeout", "30")
		c.must("start")
		c.wait(90*time.Second, "all nodes are healthy again", func() bool { return c.healthy() == 3 && c.lord() == preferredLord && c.runsDaemon(preferredLord) })
		c.checkSingleDaemon(preferredLord)
		if got := c.cache("n3", "inc", "visits"); got != "3" {
			t.Errorf("visits = %s, want 3", got)
		}
		if now := c.status("n1").Legions[0].Epoch; now <= epoch {
			t.Errorf("epoch %d, want more than %d", now, epoch)
		}

		// The earlier window may have expired by now, so check only that at most ten requests are allowed.
		if passed, _ := c.sendRequests(10); passed > 10 {
			t.Errorf("%d of 30 requests passed, want at most 10", passed)
		}
	})
}

var allNodes = []string{"n1", "n2", "n3"}

func nodesExcept(name string) []string {
	return slices.DeleteFunc(slices.Clone(allNodes), func(n string) bool { return n == name })
}

type composeProject struct {
	t       *testing.T
	project string
	http    map[string]string // host port by node name

	memcached map[string]string // likewise, for the forwarded memcached port
	dashboard map[string]string // likewise, for the API listener

	file   string
	dir    string   // the project directory
	images []string // are removed with the project
}

const shippedComposeFile = "../../docker-compose.yml"

// newComposeProject returns the shipped docker-compose.yml with free ports. It starts nothing.
func newComposeProject(t *testing.T) *composeProject {
	c := &composeProject{
		t: t, project: fmt.Sprintf("cohorttest%d", os.Getpid()), file: shippedComposeFile, dir: "../..",
		http: map[string]string{}, memcached: map[string]string{}, dashboard: map[string]string{},
	}

	for _, n := range allNodes {
		c.http[n] = strconv.Itoa(testenv.FreePort(t))
		c.memcached[n] = strconv.Itoa(testenv.FreePort(t))
		c.dashboard[n] = strconv.Itoa(testenv.FreePort(t))
	}

	reaper.OnAbort(t, "filter=label=com.docker.compose.project="+c.project+`
		docker rm -fv $(docker ps -aq --filter $filter)
		docker network rm $(docker network ls -q --filter $filter)
		docker volume rm $(docker volume ls -q --filter $filter)`)
	t.Cleanup(func() {
		if t.Failed() {
			t.Log(c.compose("logs", "--tail", "60"))
		}
		c.compose("down", "-v", "--timeout", "5")
		for _, n := range allNodes {
			c.images = append(c.images, c.project+"_scheduler"+n[1:], c.project+"-scheduler"+n[1:]) // as Compose 1 and 2 name them
		}
		_ = exec.Command("docker", append([]string{"rmi", "--no-prune"}, c.images...)...).Run() // the layers speed up the next run
	})
	return c
}

func (c *composeProject) environ() []string {
	env := os.Environ()
	for n, port := range c.http {
		env = append(env, "HTTP_"+strings.ToUpper(n)+"="+port, "MEMCACHED_"+strings.ToUpper(n)+"="+c.memcached[n])
		env = append(env, "DASHBOARD_"+strings.ToUpper(n)+"="+c.dashboard[n])
	}
	return env
}

func (c *composeProject) compose(args ...string) string {
	cmd := exec.Command("docker-compose", append([]string{"-p", c.project, "-f", c.file, "--project-directory", c.dir}, args...)...)
	cmd.Env = c.environ()
	out, err := cmd.CombinedOutput()
	if err != nil {
		return fmt.Sprintf("%s\nFAILED: %v", out, err)
	}
	return string(out)
}

func (c *composeProject) must(args ...string) {
	c.t.Helper()
	if out := c.compose(args...); strings.Contains(out, "\nFAILED: ") {
		c.t.Fatalf("docker-compose %q: %s", args, out)
	}
}

func (c *composeProject) docker(args ...string) string {
	c.t.Helper()
	out, err := exec.Command("docker", args...).CombinedOutput()
	if err != nil {
		c.t.Fatalf("docker %q: %v\n%s", args, err, out)
	}
	return strings.TrimSpace(string(out))
}

func (c *composeProject) id(node string) string {
	c.t.Helper()
	return c.docker("ps", "-q", "--filter", "label=com.docker.compose.project="+c.project, "--filter", "label=com.docker.compose.service="+node)
}

func (c *composeProject) exec(node string, args ...string) (string, int) {
	id, err := exec.Command("docker", "ps", "-q", "--filter", "label=com.docker.compose.project="+c.project, "--filter", "label=com.docker.compose.service="+node).Output()
	if err != nil || len(id) == 0 {
		return "not running", -1
	}
	cmd := exec.Command("docker", append([]string{"exec", strings.TrimSpace(string(id))}, args...)...)
	out, _ := cmd.CombinedOutput() // the exit code is read from ProcessState
	return strings.TrimSpace(string(out)), cmd.ProcessState.ExitCode()
}

func (c *composeProject) status(node string) api.Status {
	var s api.Status
	// Unless the cluster is healthy, the command also prints an error. Docker does not keep the two streams in order.
	out, _ := c.exec(node, "sh", "-c", "cohort status --json --data /data 2>/dev/null")
	if err := json.NewDecoder(strings.NewReader(out)).Decode(&s); err != nil {
		return api.Status{}
	}
	return s
}

// lord returns the node that reports being lord, among the given nodes or, by default, all nodes. It returns "" unless
// there is exactly one.
func (c *composeProject) lord(nodes ...string) string {
	if nodes == nil {
		nodes = allNodes
	}
	var lords []string

	for _, n := range nodes {
		if s := c.status(n); len(s.Legions) > 0 && s.Legions[0].IsLord {
			lords = append(lords, n)
		}
	}

	if len(lords) == 1 {
		return lords[0]
	}
	return ""
}

// allSeeMembers reports whether every node sees n live members.
func (c *composeProject) allSeeMembers(n int) bool {
	for _, name := range allNodes {
		alive := 0
		for _, m := range c.status(name).Members {
			if m.Alive {
				alive++
			}
		}
		if alive != n {
			return false
		}
	}
	return true
}

// step runs a subtest and then checks that no container restarted. Compose restarts a crashed node automatically, which
// would hide the crash.
func (c *composeProject) step(what string, do func(t *testing.T)) {
	c.t.Run(what, func(t *testing.T) {
		do(t)
		for _, n := range allNodes {
			if again := c.docker("inspect", "--format", "{{.RestartCount}}", c.id(n)); again != "0" {
				t.Errorf("%s exited unexpectedly %s times", n, again)
			}
		}
	})
}

// healthy returns the number of nodes whose health check passes.
func (c *composeProject) healthy() (nodes int) {
	services := c.docker("ps", "--filter", "label=com.docker.compose.project="+c.project, "--filter", "health=healthy",
		"--format", `{{.Label "com.docker.compose.service"}}`)
	for service := range strings.FieldsSeq(services) {
		if slices.Contains(allNodes, service) {
			nodes++
		}
	}
	return nodes
}

// runsDaemon reports whether the process table of the node's container includes memcached.
func (c *composeProject) runsDaemon(node string) bool {
	out, err := exec.Command("docker", "top", c.id(node), "-eo", "pid,args").CombinedOutput()
	return err == nil && strings.Contains(string(out), "memcached -p")
}

func (c *composeProject) checkSingleDaemon(lord string, nodes ...string) {
	c.t.Helper()
	if nodes == nil {
		nodes = allNodes
	}
	for _, n := range nodes {
		if got, want := c.runsDaemon(n), n == lord; got != want {
			c.t.Errorf("memcached runs on %s: %t, want %t (the lord is %s)", n, got, want, lord)
		}
	}
}

// checkSharedMemcached checks that the published ports of the nodes reach one memcached, which must be newly started:
// only the first node can add a key.
func (c *composeProject) checkSharedMemcached(t *testing.T, nodes []string) {
	t.Helper()
	want := "STORED\r\n"
	for _, n := range nodes {
		conn, err := net.Dial("tcp", "127.0.0.1:"+c.memcached[n])
		if err != nil {
			t.Fatal(err)
		}

		_ = conn.SetDeadline(time.Now().Add(30 * time.Second))
		fmt.Fprint(conn, "add shared 0 0 1\r\nx\r\n")
		got, err := bufio.NewReader(conn).ReadString('\n')
		conn.Close()
		if got != want {
			t.Errorf("memcached add through %s = %q, %v; want %q", n, got, err, want)
		}
		want = "NOT_STORED\r\n"
	}
}

// checkDashboard checks that every node serves the page, and accepts only the generated token.
func (c *composeProject) checkDashboard(t *testing.T) {
	t.Helper()
	line, _ := c.exec("n2", "cat", "/secret/tokens")
	token, ok := strings.CutPrefix(line, "admin:")
	if !ok || len(token) < 32 {
		t.Fatalf("/secret/tokens contains %q, want a generated admin token", line)
	}

	client := &http.Client{Timeout: 30 * time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	for _, n := range allNodes {
		for _, tt := range []struct {
			path, token string
			status      int
			body        string
		}{
			{"/", "", http.StatusOK, "<html"},
			{"/v1/status", "", http.StatusUnauthorized, ""},
			{"/v1/status", token, http.StatusOK, `"node":"` + n + `"`},
		} {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://127.0.0.1:"+c.dashboard[n]+tt.path, nil)
			if err != nil {
				t.Fatal(err)
			}

			if tt.token != "" {
				req.Header.Set("Authorization", "Bearer "+tt.token)
			}
			resp, err := client.Do(req)
			if err != nil {
				t.Fatal(err)
			}

			body, err := io.ReadAll(resp.Body)
			resp.Body.Close()
			if err != nil || resp.StatusCode != tt.status || !strings.Contains(string(body), tt.body) {
				t.Errorf("GET %s on %s = %s, %.100q, %v; want %d with %q", tt.path, n, resp.Status, body, err, tt.status, tt.body)
			}
		}
	}
}

// cache runs "cohort cache" in the node's container and returns its output.
func (c *composeProject) cache(node string, args ...string) string {
	c.t.Helper()
	out, code := c.exec(node, append(append([]string{"cohort", "cache"}, args...), "--data", "/data")...)
	if code != 0 {
		c.t.Errorf("cohort cache %q on %s exited with %d: %s", args, node, code, out)
	}
	return out
}

func (c *composeProject) sendRequests(each int) (passed, blocked int) {
	return c.sendRequestsTo(allNodes, each)
}

// sendRequestsTo sends the given number of requests to each node, round-robin, and counts the allowed and blocked ones.
func (c *composeProject) sendRequestsTo(nodes []string, each int) (passed, blocked int) {
	c.t.Helper()
	for range each {
		for _, n := range nodes {
			resp, err := http.Get("http://127.0.0.1:" + c.http[n] + "/")
			if err != nil {
				c.t.Errorf("GET on %s: %v", n, err)
				continue
			}

			resp.Body.Close()
			switch resp.StatusCode {
			case http.StatusOK:
				passed++
			case http.StatusTooManyRequests:
				blocked++
			default:
				c.t.Errorf("GET on %s returned %s", n, resp.Status)
			}
		}
	}
	return passed, blocked
}

// wait polls ok until it returns true, and returns when that poll started. Only the start of the poll must be within
// the timeout, because docker commands are slow.
func (c *composeProject) wait(timeout time.Duration, what string, ok func() bool) (elapsed time.Duration) {
	c.t.Helper()
	for start := time.Now(); ; time.Sleep(50 * time.Millisecond) {
		elapsed = time.Since(start)
		if ok() && elapsed <= timeout {
			return elapsed
		}
		if elapsed > timeout {
			c.t.Fatalf("timed out after %s waiting for: %s", timeout, what)
		}
	}
}
