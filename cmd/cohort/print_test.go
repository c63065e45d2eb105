package main

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/spf13/cobra"

	"github.com/cohortd/cohort/api"
)

func TestEscapeNegativeNumbers(t *testing.T) {
	for args, want := range map[string]string{
		"cache inc k 5":                        "cache inc k 5",
		"cache inc k -5":                       "cache inc -- k -5",
		"cache inc k -5 --json":                "cache inc --json -- k -5",
		"cache --data -7 inc k -5":             "cache inc --data -7 -- k -5",
		"--data d cache inc --name=c k -5":     "cache inc --data d --name=c -- k -5",
		"cache inc -5 -6":                      "cache inc -- -5 -6",
		"cache inc -- -5 -6 --json":            "cache inc -- -5 -6 --json",
		"cache set k - -5":                     "cache set -- k - -5",
		"cache inc k -5x":                      "cache inc k -5x",
		"cache inc k -99999999999999999999999": "cache inc k -99999999999999999999999",
		"cache -5":                             "cache -- -5",
		"-5":                                   "-- -5",
		"run a.ini --legion-quorum -5":         "run a.ini --legion-quorum -5",
		"nosuch -5":                            "-- nosuch -5",
	} {
		got := strings.Join(escapeNegativeNumbers(newRootCommand(), strings.Fields(args)), " ")
		if got != want {
			t.Errorf("numbersLast(%q) = %q, want %q", args, got, want)
		}
	}
}

func TestExitCode(t *testing.T) {
	for name, tt := range map[string]struct {
		err  error
		want int
	}{
		"done":             {nil, 0},
		"failed":           {errors.New("no"), 1},
		"usage":            {usageError{errors.New("no")}, 2},
		"usage, wrapped":   {fmt.Errorf("x: %w", errors.Join(nil, newConfigErrors("f", errors.New("no")))), 2},
		"bad request":      {&api.Error{Kind: api.BadRequest}, 2},
		"node unreachable": {&api.Error{Kind: api.Unreachable}, 3},
		"no quorum":        {&api.Error{Kind: api.NoQuorum}, 4},
		"conflict":         {&api.Error{Kind: api.Conflict}, 1},
	} {
		if got := exitCode(tt.err); got != tt.want {
			t.Errorf("%s: exitCode(%v) = %d, want %d", name, tt.err, got, tt.want)
		}
	}
}

func TestConfigErrorsPrintOnePerLine(t *testing.T) {
	err := newConfigErrors("a.ini", errors.Join(errors.New("a.ini:1: b"), errors.Join(errors.New("a.ini:2: c\nd"), errors.New("e"))))
	want := "a.ini:1: b\na.ini:2: c; d\ne\na.ini: 3 errors"
	if err.Error() != want {
		t.Errorf("newMistakes = %q, want %q", err, want)
	}
}

// The status output covers both healthy and unhealthy components.
func TestPrintStatus(t *testing.T) {
	var out bytes.Buffer
	cmd := &cobra.Command{}
	cmd.SetOut(&out)

	status := api.Status{
		Node: "n1", PID: 4711, Version: "v1", Incarnation: 2, Uptime: 61 * time.Second, HTTPAddresses: []string{":8080", "/run/http.sock"}, Cluster: "c-id", Draining: true,
		FormatLevel:  2,
		JoinFailures: []api.JoinFailure{{Address: "10.0.0.2:7400", Error: "connect: connection refused"}},
		Members: []api.Member{
			{Name: "n1", ID: "a833ae53-83bb-4a00-bd16-193360ddeef9", Address: "10.0.0.1:7400", Alive: true, Self: true, Role: "voter", Incarnation: 2},
			{Name: "n1", ID: "id-3", Address: "10.0.0.3:7400", Alive: true, Role: "voter", Incarnation: 1},
			{Name: "longer-name", ID: "id-2", Address: "10.0.0.2:7400", Role: "client", Incarnation: 11},
		},
		RaftGroups: []api.RaftGroup{{Name: "control", Voters: []string{"n1", "n3"}, Term: 7, AppliedIndex: 1234}},
		Legions: []api.Legion{
			{
				Name: "web", Lord: "n1", IsLord: true, Epoch: 12, ValidFor: 3210987 * time.Microsecond, Votes: 2, Quorum: 2,
				Members: []api.LegionMember{{Node: "n2", Arbiter: true, Vote: "n1"}, {Node: "n1", Lord: true, Valor: 100, Draining: true, Preferred: true, CheckFailing: true, HeldDown: true, WasHeldDown: true}},
			},
			{Name: "mail", Reason: "1 votes for n1, and the quorum is 2"},
			{Name: "cron", Lord: "n2", Epoch: 13, Votes: 1, Quorum: 1},
		},
		Daemons: []api.Daemon{{Name: "memcached", Legion: "web", Epoch: 12, Command: "memcached -l 10.0.0.1", State: "running", PID: 99}, {Name: "own", State: "backoff", Restarts: 3, LastExit: "exit status 127", Command: "own"}},
		Caches:  []api.Cache{{Name: "limiter", Scope: "cluster", Items: 5, MaxItems: 100, Bytes: 80, MaxBytes: 4096}},
		Auth: []api.AuthStats{{Action: "radius", Challenge: `Basic realm="Staff"`, Rules: []string{"a.ini:7", "a.ini:9"}, Accepted: 7, Rejected: 3, Throttled: 1, Servers: []api.AuthServer{
			{Address: "10.0.0.1:1812", Error: "no answer in 1s\nat all", Since: time.Now().Add(time.Second/2 - time.Hour)}, {Address: "10.0.0.2:1812"},
		}}},
	}

	if err := new(cli).show(cmd, status, func(w io.Writer) {
		printMembers(w, status)
		fmt.Fprintln(w)
		printStatus(w, status, true)
	}); err != nil {
		t.Fatal(err)
	}

	want := `NODE         ADDRESS        STATE  ROLE    STARTS  ID        VERSION
n1 (self)    10.0.0.1:7400  alive  voter   2       a833ae53  -
n1           10.0.0.3:7400  alive  voter   1       id-3      -
longer-name  10.0.0.2:7400  dead   client  11      id-2      -

node n1     draining, up 1m1s, start 2, pid 4711, cohort v1
cluster     c-id, format level 2
not joined  10.0.0.2:7400: connect: connection refused
error       2 nodes are named n1: set a unique name with the node option
http        :8080 /run/http.sock

GROUP    LEADER  VOTERS  NON-VOTERS  TERM  APPLIED  OPS  BATCHES
control  -       n1 n3   -           7     1234     0    0

legion web: this node is lord, epoch 12, valid for 3.211s; 2 votes, quorum 2
NODE  VALOR  VOTES FOR  NOTE
n1    100    -          lord, draining, preferred, check failing, held down
n2    0      n1         arbiter

legion mail: no lord: 1 votes for n1, and the quorum is 2
NODE  VALOR  VOTES FOR  NOTE

legion cron: n2 is lord, epoch 13; 1 vote, quorum 1
NODE  VALOR  VOTES FOR  NOTE

DAEMON     STATE    FOR  PID  LEGION  RESTARTS  LAST EXIT
memcached  running  -    99   web     0         -
own        backoff  -    -    -       3         exit status 127

CACHE    SCOPE    ITEMS  MAX ITEMS  BYTES  MAX BYTES
limiter  cluster  5      100        80     4096

AUTH    CHALLENGE            ACCEPTED  REJECTED  FORBIDDEN  UNAVAILABLE  THROTTLED  CACHE HITS  RULES
radius  Basic realm="Staff"  7         3         0          0            1          0           a.ini:7 a.ini:9

AUTH SERVER    STATE  FOR     AUTH    CHALLENGE            ERROR
10.0.0.1:1812  down   1h0m0s  radius  Basic realm="Staff"  no answer in 1s
10.0.0.2:1812  up     -       radius  Basic realm="Staff"
`

	if out.String() != want {
		t.Errorf("the output is\n%s\nwant\n%s", &out, want)
	}
	if got, want := fmt.Sprint(append(leaderProblems(status), lordProblems(status)...)), "[raft group control has no leader: a majority of its voters must be running and connected legion mail has no lord: 1 votes for n1, and the quorum is 2]"; got != want {
		t.Errorf("problems = %s, want %s", got, want)
	}

	status.RaftGroups = append(status.RaftGroups, api.RaftGroup{Name: "cache"})
	if got, want := fmt.Sprint(leaderProblems(status)), "[raft groups control and cache have no leader: a majority of their voters must be running and connected]"; got != want {
		t.Errorf("problems = %s, want %s", got, want)
	}
}

func TestLogPrinterFormatsRecords(t *testing.T) {
	for name, tt := range map[string]struct{ in, want string }{
		"attributes keep their order": {
			`time=2026-01-02T03:04:05.678Z level=INFO msg="lord changed" node=n1 legion=dev lord="" epoch=5` + "\n",
			"03:04:05.678 n1  lord changed  legion=dev  lord=\"\"  epoch=5\n",
		},
		"warnings are marked": {
			`time=2026-01-02T03:04:05Z level=WARN msg="no quorum" err="a b"` + "\n",
			"03:04:05.000 n1  WARN no quorum  err=\"a b\"\n",
		},
		"repeated built-in keys are attributes": {
			`time=2026-01-02T03:04:05Z level=INFO msg=moved node=n1 node=n2 time=1s level=3 msg=x` + "\n",
			"03:04:05.000 n1  moved  node=n2  time=1s  level=3  msg=x\n",
		},
		"durations and quotes": {
			`time=2026-01-02T03:04:05Z level=INFO msg=a took=1.5s err="no \"a b=c\""` + "\n",
			`03:04:05.000 n1  a  took=1.5s  err="no \"a b=c\""` + "\n",
		},
		"output of a daemon": {
			`time=2026-01-02T03:04:05Z level=INFO msg="daemon output" legion=dev daemon=memcached stream=stderr line="\x1b[2J"` + "\n",
			"03:04:05.000 n1  memcached | \"\\x1b[2J\"\n",
		},
		"other lines are printed unchanged": {"panic: no\n\n{\n{\"a\":1}\n", "             n1  panic: no\n             n1  {\n             n1  {\"a\":1}\n"},
		"no trailing newline":               {"half", "             n1  half\n"},
		"nothing":                           {"", ""},
	} {
		t.Run(name, func(t *testing.T) {
			for _, piece := range []int{1, 7, 4096} {
				var out bytes.Buffer
				f := &logPrinter{node: "n1", console: newConsole(&out)}
				for rest := tt.in; rest != ""; rest = rest[min(piece, len(rest)):] {
					if _, err := f.Write([]byte(rest[:min(piece, len(rest))])); err != nil {
						t.Fatal(err)
					}
				}

				f.flush()
				if out.String() != tt.want {
					t.Errorf("with writes of %d bytes the output is\n%s\nwant\n%s", piece, &out, tt.want)
				}
			}
		})
	}
}

func TestLogPrinterBoundsMemory(t *testing.T) {
	f := &logPrinter{node: "n1", console: newConsole(new(bytes.Buffer))}
	for i := range 3 * maxPlainLines {
		fmt.Fprintf(f, "line %d\n", i)
	}
	if len(f.plainLines) != maxPlainLines || f.plainLines[maxPlainLines-1] != fmt.Sprintf("line %d", 3*maxPlainLines-1) {
		t.Errorf("kept %d lines up to %q", len(f.plainLines), f.plainLines[len(f.plainLines)-1])
	}
	if _, err := f.Write(bytes.Repeat([]byte("a"), maxLineBytes+1)); err != nil || len(f.partial) > 0 {
		t.Errorf("unterminated line: %v, %d bytes kept", err, len(f.partial))
	}
}

// No line of any help text is wider than 80 columns.
func TestHelpFitsATerminal(t *testing.T) {
	var read func(cmd *cobra.Command)
	read = func(cmd *cobra.Command) {
		var text bytes.Buffer
		cmd.SetOut(&text)
		if err := cmd.Help(); err != nil {
			t.Fatal(err)
		}

		for line := range strings.Lines(text.String()) {
			if n := utf8.RuneCountInString(line) - 1; n > 80 {
				t.Errorf("%s --help has a line of %d columns: %s", cmd.CommandPath(), n, line)
			}
		}
		for _, sub := range cmd.Commands() {
			read(sub)
		}
	}
	read(newRootCommand())
}

func TestDescribeStepDown(t *testing.T) {
	for _, tt := range []struct{ to, before, after, want string }{
		{"n1", "n1", "n1", "n1 is already lord of web, and is now preferred"},
		{"n2", "n1", "", "legion web was handed over to n2"},
		{"", "n1", "n2", "legion web was handed over to n2"},
		{"", "n1", "n1", "legion web was handed over to the next best member"},
		{"", "", "", "legion web was handed over to the next best member"},
	} {
		if got := describeStepDown("web", tt.to, tt.before, tt.after); got != tt.want {
			t.Errorf("%+v: got %q", tt, got)
		}
	}
}

func TestConsoleHoldsLogsUntilReleased(t *testing.T) {
	for all, want := range map[bool]string{false: "banner slow panic later", true: "banner routine slow panic later"} {
		var out strings.Builder
		c := newConsole(&out)
		log := &logPrinter{node: "n1", console: c}
		c.holdLogs()
		log.show([]byte(`time=x level=INFO msg=routine`))
		log.show([]byte(`time=x level=WARN msg=slow`))
		log.show([]byte("panic"))
		c.printf("banner\n")
		c.releaseLogs(all)
		log.show([]byte(`time=x level=INFO msg=later`))
		var lastWords []string
		for line := range strings.Lines(out.String()) {
			words := strings.Fields(line)
			lastWords = append(lastWords, words[len(words)-1])
		}

		if got := strings.Join(lastWords, " "); got != want {
			t.Errorf("releaseLogs(%t) printed %q, want %q", all, got, want)
		}
	}
}

func TestStatusSaysThatNodeIsStopping(t *testing.T) {
	var out strings.Builder
	printNode(&out, api.Status{Node: "n1", StopRequested: true})
	if !strings.Contains(out.String(), "node n1\tstopping") {
		t.Errorf("the node is not shown as stopping:\n%s", &out)
	}
}

func TestStatusExplainsWhyLordOfEqualValorStays(t *testing.T) {
	for valor, want := range map[int64]bool{100: true, 200: false} {
		var out strings.Builder
		printLegions(&out, api.Status{Legions: []api.Legion{{Name: "web", Lord: "n1", Members: []api.LegionMember{
			{Node: "n1", Lord: true, Valor: 100, Vote: "n2"}, {Node: "n2", Valor: valor, Vote: "n2"},
		}}}})
		if got := strings.Contains(out.String(), "stays because n2 has no higher valor"); got != want {
			t.Errorf("with the valor %d:\n%s", valor, &out)
		}
	}
}

func TestLegionOutputExplainsWhyMembersDoNotTakeOver(t *testing.T) {
	var out strings.Builder
	printLegions(&out, api.Status{Legions: []api.Legion{{
		Postponed: "a job runs",
		Members:   []api.LegionMember{{Node: "n2", CheckFailing: true, RequiredCheck: api.CheckFailed}, {Node: "n3", RoleCheck: api.CheckFailed}, {Node: "n4", Barred: true}},
	}}})
	for _, want := range []string{"notice: a job runs\n", "\trequired check failed\n", "\tlacks the role\n", "\tbarred\n"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the output lacks %q:\n%s", want, &out)
		}
	}
}

func TestStatusShowsFloatingAddressAndAwaitedMove(t *testing.T) {
	addresses := []string{"192.0.2.100/24"}
	members := []api.LegionMember{{Node: "n2", Valor: 1, AwaitsMove: "daemon job is still in legion old on n1"}}
	s := api.Status{
		Legions: []api.Legion{{Name: "web", Lord: "n1", Addresses: addresses, Members: members}},
		Health:  api.Health{Legions: []api.LegionHealth{{Name: "web", Lord: "n1", Addresses: addresses}}},
	}

	var out strings.Builder
	printStatus(&out, s, false)
	for _, want := range []string{
		"address  192.0.2.100/24 of legion web is on n1\n",
		"floating address: 192.0.2.100/24\n",
		"notice: n2 cannot become lord yet: daemon job is still in legion old on n1\n",
		"\tawaits a move\n",
	} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("the status lacks %q:\n%s", want, &out)
		}
	}
}
