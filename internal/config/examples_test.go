package config

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// starterExamples are the example files that run without modification.
var starterExamples = []string{"../../examples/limiter.ini", "../../examples/legion.ini"}

// Each starter example forms a single-node cluster. Its only notice is the one that every smart daemon gets.
func TestExamplesFormSingleNodeCluster(t *testing.T) {
	for _, file := range starterExamples {
		c, err := Load(file, nil, func(string) (string, bool) { return "", false })
		var want []string
		if strings.HasSuffix(file, "legion.ini") {
			want = []string{"smart daemon memcached-2 stops with the node"}
		}
		if err != nil || !slices.EqualFunc(c.Notices, want, strings.Contains) {
			t.Errorf("Load(%s) = %v, notices %q", file, err, c.Notices)
		}
		if c.Cluster.Expect != 1 || c.Cluster.Bind != "127.0.0.1:7400" || !slices.Equal(c.Cluster.Join, []string{"127.0.0.1:7400"}) {
			t.Errorf("Load(%s) = cluster %+v, want a single-node cluster", file, c.Cluster)
		}
	}
}

// The command lines in the comments of each starter example form a three-node cluster.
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

// Each commented-out option in the starter examples is a known option.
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
				t.Errorf("%s: %s is not an option", file, option)
			}
		}
	}
}

// The Docker Compose example loads when the legion is given on the command line and the generated files exist. Its only
// notice is that the API has no TLS.
func TestExampleCompose(t *testing.T) {
	ini, err := os.ReadFile("../../examples/compose/cohort.ini")
	if err != nil {
		t.Fatal(err)
	}

	dir := t.TempDir()
	for name, text := range map[string]string{
		"compose.ini": strings.ReplaceAll(string(ini), "/secret/", dir+"/"),
		"cluster":     "0123456789abcdef0123456789abcdef\n",
		"tokens":      "admin:fedcba9876543210\n",
	} {
		if err := os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	t.Setenv("VALOR", "100")
	c, err := Load(filepath.Join(dir, "compose.ini"), []string{"--node", "n1"}, os.LookupEnv)
	if err != nil || len(c.Notices) != 1 || !strings.Contains(c.Notices[0], "api = :7401 has no TLS") ||
		len(c.Legions) != 1 || len(c.Daemons) != 1 || c.Daemons[0].Legion != "legion1" {
		t.Errorf("Load(compose.ini) = %+v, %v", c, err)
	}
}

// The nginx example loads without notices.
func TestExampleBehindNginx(t *testing.T) {
	c, err := Load("../../examples/behind-nginx.ini", nil, os.LookupEnv)
	if err != nil || len(c.Notices) > 0 || len(c.Gateway.Listen) != 1 || c.Gateway.Listen[0].Protocol != "uwsgi" || len(c.Gateway.HTTPTo) != len(c.Daemons) {
		t.Errorf("Load(behind-nginx.ini) = %+v, %v", c, err)
	}
}

// The error tracker example loads without notices for each tracker that it shows.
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
		if err != nil || len(c.Notices) > 0 || len(c.Alarm.Alarms) != 2 || len(c.Alarm.Alarms[0].Events) < 5 || len(c.Alarm.Alarms[1].Events) != 3 || len(c.Alarm.LogRules) != 1 {
			t.Errorf("with %sLoad(airbrake.ini) = %+v, %v, notices %q", line, c.Alarm, err, c.Notices)
		}
		tried++
	}

	if tried != 3 {
		t.Errorf("the example shows %d trackers, want 3", tried)
	}
}

// The touch-exec example, taken from uWSGI 1.9.9, loads without notices.
func TestExampleTouchExec(t *testing.T) {
	c, err := Load("../../examples/touch-exec.ini", nil, os.LookupEnv)
	if err != nil || len(c.Notices) > 0 || len(c.Touch.Files) != 2 || c.Touch.Timeout == 0 {
		t.Errorf("Load(touch-exec.ini): %v, notices %q, %+v", err, c.Notices, c.Touch)
	}
}

// The CardDAV example loads without notices, both unchanged and with its uWSGI options uncommented.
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
