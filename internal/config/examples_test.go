package config

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// starterExamples are the examples that run as they stand.
var starterExamples = []string{"../../examples/limiter.ini", "../../examples/legion.ini"}

// Every example is right as it stands, says nothing odd, and forms a cluster of one.
func TestExamplesFormSingleNodeCluster(t *testing.T) {
	for _, file := range starterExamples {
		c, err := Load(file, nil, func(string) (string, bool) { return "", false })
		if err != nil || len(c.Notices) > 0 {
			t.Errorf("Load(%s) = %v, notices %q", file, err, c.Notices)
		}
		if c.Cluster.Expect != 1 || c.Cluster.Bind != "127.0.0.1:7400" || !slices.Equal(c.Cluster.Join, []string{"127.0.0.1:7400"}) {
			t.Errorf("Load(%s) = cluster %+v, want one that begins alone", file, c.Cluster)
		}
	}
}

// The ini that everybody copies first.
func TestReadmeINILoads(t *testing.T) {
	text, err := os.ReadFile("../../README.md")
	if err != nil {
		t.Fatal(err)
	}
	_, ini, _ := strings.Cut(string(text), "```ini\n")
	ini, _, found := strings.Cut(ini, "```")
	file := filepath.Join(t.TempDir(), "node.ini")
	if err := os.WriteFile(file, []byte(ini), 0o600); err != nil || !found {
		t.Fatalf("no ini in the README, or %v", err)
	}
	c, err := Load(file, []string{"--cluster-secret", strings.Repeat("s", 32)}, os.LookupEnv)
	if err != nil || len(c.Notices) > 0 {
		t.Fatalf("Load = %v, notices %q", err, c.Notices)
	}
	if len(c.Cluster.Join) != c.Cluster.Expect || len(c.Legions) != 1 || c.Legions[0].Secret != "a-secret-of-this-legion" {
		t.Errorf("Load = %+v, want as many nodes as are expected, and the secret as it is meant", c)
	}
}

// The command lines that stand in an example's comments make three nodes of it.
func TestExamplesAsThreeNodes(t *testing.T) {
	for _, file := range starterExamples {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		var join string
		nodes := map[string]bool{}
		for line := range strings.Lines(string(text)) {
			line = strings.TrimSpace(strings.TrimPrefix(line, ";"))
			if list, found := strings.CutPrefix(line, "J="); found {
				join = list
			}
			words, found := strings.CutPrefix(line, "cohort run examples/"+filepath.Base(file)+" ")
			if !found {
				continue
			}
			c, err := Load(file, strings.Fields(strings.ReplaceAll(words, "$J", join)), os.LookupEnv)
			if err != nil || c.Cluster.Expect != 3 || len(c.Cluster.Join) != 3 || !slices.Contains(c.Cluster.Join, c.Cluster.Bind) || len(c.Gateway.Listen) > 1 {
				t.Errorf("%s: %s = %+v, %v", file, words, c, err)
			}
			nodes[c.Node+" "+c.Cluster.Bind] = true
		}
		if len(nodes) != 3 {
			t.Errorf("%s shows the nodes %v, want three", file, nodes)
		}
	}
}

// The lines in comments that begin with an option are right too, when they are taken into use.
func TestExamplesCommentedOptionsExist(t *testing.T) {
	for _, file := range starterExamples {
		text, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		for line := range strings.Lines(string(text)) {
			option, found := strings.CutPrefix(strings.TrimSpace(line), ";")
			if !found || strings.HasPrefix(option, " ") || option == "" {
				continue
			}
			name, _, _ := strings.Cut(option, " =")
			ld := newLoader(nil)
			if _, isOption := ld.options[name]; !isOption && lookupUWSGIOption(name).class == classUnknown {
				t.Errorf("%s: %s is no option", file, option)
			}
		}
	}
}

// The file of docker-compose.yml gets its legion, and the test its secret, behind the file.
func TestExampleCompose(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secret, []byte("0123456789abcdef0123456789abcdef\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	c, err := Load("../../examples/compose.ini", []string{"--node", "n1", "--legion", "legion1 100 bf-cbc:abc", "--cluster-secret-file", secret}, os.LookupEnv)
	if err != nil || len(c.Notices) > 0 || len(c.Legions) != 1 || len(c.Daemons) != 1 || c.Daemons[0].Legion != "legion1" {
		t.Errorf("Load(compose.ini) = %+v, %v", c, err)
	}
}

// The file for those who come from uWSGI says nothing odd either.
func TestExampleBehindNginx(t *testing.T) {
	c, err := Load("../../examples/behind-nginx.ini", nil, os.LookupEnv)
	if err != nil || len(c.Notices) > 0 || len(c.Gateway.Listen) != 1 || c.Gateway.Listen[0].Front != "uwsgi" || len(c.Gateway.To) != len(c.Daemons) {
		t.Errorf("Load(behind-nginx.ini) = %+v, %v", c, err)
	}
}

// The example of error trackers says nothing odd, whichever of the trackers it shows is taken into use.
func TestExampleAirbrake(t *testing.T) {
	text, err := os.ReadFile("../../examples/airbrake.ini")
	if err != nil {
		t.Fatal(err)
	}
	tried := 0
	for line := range strings.Lines(string(text)) {
		option, commented := strings.CutPrefix(line, ";alarm = errors ")
		if !commented && !strings.HasPrefix(line, "alarm = errors ") {
			continue
		}
		all := string(text)
		if commented {
			all = regexp.MustCompile(`(?m)^alarm = errors .*`).ReplaceAllLiteralString(all, "alarm = errors "+strings.TrimSpace(option))
		}
		file := filepath.Join(t.TempDir(), "airbrake.ini")
		if err := os.WriteFile(file, []byte(all), 0o600); err != nil {
			t.Fatal(err)
		}
		c, err := Load(file, nil, os.LookupEnv)
		if err != nil || len(c.Notices) > 0 || len(c.Alarm.Alarms) != 2 || len(c.Alarm.Alarms[0].On) < 5 || len(c.Alarm.Alarms[1].On) != 2 || len(c.Alarm.Lines) != 1 {
			t.Errorf("with %sLoad(airbrake.ini) = %+v, %v, notices %q", line, c.Alarm, err, c.Notices)
		}
		tried++
	}
	if tried != 3 {
		t.Errorf("the example shows %d trackers, want 3", tried)
	}
}

// The example of uWSGI 1.9.9's touch-exec says nothing odd.
func TestExampleTouchExec(t *testing.T) {
	c, err := Load("../../examples/touch-exec.ini", nil, os.LookupEnv)
	if err != nil || len(c.Notices) > 0 || len(c.Touch.Files) != 2 || c.Touch.Timeout == 0 {
		t.Errorf("Load(touch-exec.ini): %v, notices %q, %+v", err, c.Notices, c.Touch)
	}
}

// The example of address books is right as it stands, and with the lines of uWSGI that it shows in comments.
func TestExampleCardDAV(t *testing.T) {
	text, err := os.ReadFile("../../examples/carddav.ini")
	if err != nil {
		t.Fatal(err)
	}
	more := filepath.Join(t.TempDir(), "more.ini")
	if err := os.WriteFile(more, []byte(strings.ReplaceAll(string(text), "\n;webdav", "\nwebdav")), 0o600); err != nil {
		t.Fatal(err)
	}
	for file, types := range map[string]int{"../../examples/carddav.ini": 0, more: 1} {
		c, err := Load(file, nil, os.LookupEnv)
		if err != nil || len(c.Notices) > 0 || len(c.WebDAV.Mounts) != 1 || len(c.WebDAV.Types) != types {
			t.Errorf("Load(%s): %v, notices %q, %+v", file, err, c.Notices, c.WebDAV)
		}
	}
}
