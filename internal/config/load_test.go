package config

import (
	"errors"
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/rogpeppe/go-internal/txtar"
)

var update = flag.Bool("update", false, "update the expected output in the test scripts")

// TestScripts loads node.ini of each script with the arguments in "args" and the NAME=VALUE lines in "env", and
// compares all errors and notices. Each line of "config" must appear in the dump of the Config; a line that starts with
// "!" is a prefix that must not appear. Other files are extracted next to node.ini.
func TestScripts(t *testing.T) {
	eachScript(t, "testdata/*.txtar", runScript)
}

// script is a txtar archive that holds the input files and the expected output of a test.
type script struct {
	*txtar.Archive
	path  string
	files map[string]string // contents by file name
}

// eachScript runs do as a subtest for each script, in a temporary directory that contains the script's files.
func eachScript(t *testing.T, pattern string, do func(t *testing.T, s script)) {
	paths, err := filepath.Glob(pattern)
	if err != nil || len(paths) == 0 {
		t.Fatalf("no scripts: %v", err)
	}
	for _, path := range paths {
		if path, err = filepath.Abs(path); err != nil {
			t.Fatal(err)
		}
		t.Run(strings.TrimSuffix(filepath.Base(path), ".txtar"), func(t *testing.T) { do(t, extractScript(t, path)) })
	}
}

func extractScript(t *testing.T, path string) script {
	archive, err := txtar.ParseFile(path)
	if err != nil {
		t.Fatal(err)
	}

	t.Chdir(t.TempDir())
	s := script{archive, path, map[string]string{}}
	for _, f := range archive.Files {
		s.files[f.Name] = string(f.Data)
		if err := os.MkdirAll(filepath.Dir(f.Name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(f.Name, f.Data, 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return s
}

func runScript(t *testing.T, s script) {
	archive, path, part := s.Archive, s.path, s.files
	env := func(name string) (string, bool) {
		for line := range strings.Lines(part["env"]) {
			if n, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), "="); n == name {
				return value, true
			}
		}
		return "", false
	}

	ini := "node.ini" + strings.TrimSpace(part["section"])
	c, err := Load(ini, strings.Fields(part["args"]), env)

	got := map[string]string{"errors": "", "notices": ""}
	if err != nil {
		got["errors"] = err.Error() + "\n"
	}

	for _, err := range c.Unsafe {
		got["errors"] += "unsafe: " + err.Error() + "\n"
	}
	for _, n := range c.Notices {
		got["notices"] += n + "\n"
	}
	if *update {
		updateScript(t, path, archive, got)
		return
	}

	for name, text := range got {
		if text != part[name] {
			t.Errorf("%s of Load(%s):\n%swant:\n%s", name, ini, text, part[name])
		}
	}

	have := dump(c)
	for line := range strings.Lines(part["config"]) {
		line = strings.TrimSuffix(line, "\n")
		if prefix, not := strings.CutPrefix(line, "!"); not {
			if i := slices.IndexFunc(have, func(h string) bool { return strings.HasPrefix(h, prefix) }); i >= 0 {
				t.Errorf("Load(%s) gives %s, want none of it", ini, have[i])
			}
		} else if !slices.Contains(have, line) {
			t.Errorf("Load(%s) does not give %s, but:\n%s", ini, line, strings.Join(have, "\n"))
		}
	}
}

func updateScript(t *testing.T, path string, archive *txtar.Archive, got map[string]string) {
	archive.Files = slices.DeleteFunc(archive.Files, func(f txtar.File) bool { return f.Name == "errors" || f.Name == "notices" })
	for _, name := range []string{"errors", "notices"} {
		if got[name] != "" {
			archive.Files = append(archive.Files, txtar.File{Name: name, Data: []byte(got[name])})
		}
	}
	if err := os.WriteFile(path, txtar.Format(archive), 0o644); err != nil {
		t.Fatal(err)
	}
}

// dump formats the non-zero fields of a Config as "Field.Field = value" lines.
func dump(c *Config) []string {
	var lines []string
	var walk func(name string, v reflect.Value)
	walk = func(name string, v reflect.Value) {
		switch {
		case v.IsZero() || !v.CanInterface():
		case v.Kind() == reflect.Pointer:
			walk(name, v.Elem())
		case v.Kind() == reflect.Struct:
			for i := range v.NumField() {
				walk(name+"."+v.Type().Field(i).Name, v.Field(i))
			}
		case v.Kind() == reflect.Slice:
			for i := range v.Len() {
				walk(fmt.Sprintf("%s[%d]", name, i), v.Index(i))
			}
		default:
			lines = append(lines, fmt.Sprintf("%s = %v", name[1:], v.Interface()))
		}
	}

	walk("", reflect.ValueOf(*c))
	return lines
}

func TestLoadWithoutAFile(t *testing.T) {
	c, err := Load("", []string{"--node", "n1", "--http-socket=127.0.0.1:0"}, os.LookupEnv)
	if err != nil || c.Node != "n1" || len(c.Gateway.Listen) != 1 {
		t.Errorf("Load with options only = %+v, %v, want node n1 with one address", c, err)
	}
}

func TestLoadMissingFile(t *testing.T) {
	_, err := Load("nowhere.ini", nil, os.LookupEnv)
	var configErr *Error
	if !errors.As(err, &configErr) || configErr.File != "nowhere.ini" || configErr.Line != 0 || !errors.Is(err, os.ErrNotExist) {
		t.Errorf("Load(nowhere.ini) = %v, want an *Error of the whole file that is os.ErrNotExist", err)
	}
}

// Each unknown key could start a search for a similar name, so a file that has only such keys must still fail quickly.
func TestLoadReportsManyUnknownNames(t *testing.T) {
	file := filepath.Join(t.TempDir(), "node.ini")
	if err := os.WriteFile(file, []byte("[cohort]\n"+strings.Repeat("unrecognized-x = 1\n", 19_999)), 0o600); err != nil {
		t.Fatal(err)
	}

	if _, err := Load(file, nil, os.LookupEnv); err == nil || !strings.Contains(err.Error(), "unknown option") {
		t.Errorf("Load = %.500v, want an error about an unknown option", err)
	}
}

func TestSecretFile(t *testing.T) {
	const good = "0123456789abcdef0123456789abcdef"
	for name, tt := range map[string]struct {
		content string
		mode    os.FileMode
		want    string
		wantErr string
	}{
		"trailing newline is removed": {content: good + "\n", mode: 0o600, want: good},
		"readable by its group":       {content: good, mode: 0o640, want: good},
		"empty":                       {content: "\n", mode: 0o600, wantErr: "must contain exactly one line"},
		"too long":                    {content: strings.Repeat("x", 5000), mode: 0o600, wantErr: "must contain exactly one line"},
	} {
		t.Run(name, func(t *testing.T) {
			file := filepath.Join(t.TempDir(), "secret")
			if err := os.WriteFile(file, []byte(tt.content), tt.mode); err != nil {
				t.Fatal(err)
			}
			if err := os.Chmod(file, tt.mode); err != nil { // regardless of the umask
				t.Fatal(err)
			}

			c, err := Load("", []string{"--cluster", "10.0.0.1:7400", "--cluster-expect", "1", "--cluster-secret-file", file}, os.LookupEnv)
			if tt.wantErr == "" && err != nil || tt.wantErr != "" && (err == nil || !strings.Contains(err.Error(), tt.wantErr)) {
				t.Errorf("Load = %v, want an error with %q", err, tt.wantErr)
			}
			if c.Cluster.Secret != tt.want || len(c.Notices) > 0 {
				t.Errorf("Load = secret %q, notices %q, want %q", c.Cluster.Secret, c.Notices, tt.want)
			}

			// The file overrides an earlier cluster-old-secret.
			c, err = Load("", []string{"--cluster-secret", good + "new", "--cluster-old-secret", good + "older", "--cluster-old-secret-file", file}, os.LookupEnv)
			if tt.wantErr == "" && err != nil || tt.wantErr != "" && (err == nil || !strings.Contains(err.Error(), tt.wantErr)) {
				t.Errorf("Load of the old secret = %v, want an error with %q", err, tt.wantErr)
			}

			if c.Cluster.OldSecret != tt.want || c.Cluster.Secret != good+"new" {
				t.Errorf("Load = %+v, want the old secret %q", c.Cluster, tt.want)
			}
		})
	}

	for _, path := range []string{"/dev/zero", t.TempDir(), "/nowhere"} {
		if _, err := Load("", []string{"--cluster-secret-file", path}, os.LookupEnv); err == nil {
			t.Errorf("cluster-secret-file %s is accepted, want an error", path)
		}
	}
}

// Errors, notices and the summary never contain a secret, even if its line is malformed.
func TestDiagnosticsNeverContainSecrets(t *testing.T) {
	const secret = "hush-9f8e7d"
	for _, line := range []string{
		"legion = l1 " + secret,
		"legion = l1 x bf-cbc:" + secret,
		"legion = bf-cbc:" + secret,
		"legion = " + secret + " bf-cbc:" + secret,
		"legion = l1 100x bf-cbc:" + secret,
		"legion = l1 70000 bf-cbc:" + secret,
		"legion = l1 225.1.1.1:4242 100 bf-cbc:" + secret + " iv",
		"legion = l1 225.1.1.1:4242 bf-cbc:" + secret + " iv",
		"legion-mcast = l1 100 bf-cbc:" + secret,
		"legion-old-secret = l1 " + secret,
		"cluster-secret = " + secret,
		"cluster-secret = " + secret + " $(NOT_SET)",
		"cluster-old-secret = " + secret + " %(none)",
		"cluster-secret-file\n" + "bf-cbc:" + secret,
		"cluster-secrt = " + secret,
		"attach-daemon = PGPASSWORD=" + secret + " app",
		"cron = -1 -1 -1 -1 -1 app --pass " + secret,
	} {
		ld := newLoader(func(string) (string, bool) { return "", false })
		ld.loadText(t, "[cohort]\ncluster-join = 10.0.0.1:7400\n"+line+"\n")
		ld.run()
		c, err := ld.result()
		if reported := fmt.Sprint(err, c.Notices, c.Summary(true)); strings.Contains(reported, secret) {
			t.Errorf("output for %s leaks the secret: %s", line, reported)
		}
	}
}

func ExampleLoad() {
	c, err := Load("../../examples/limiter.ini", []string{"--node", "n1", "--http-socket", ":8081"}, os.LookupEnv)
	if err != nil {
		fmt.Println(err)
		return
	}

	for _, line := range c.Summary(true) {
		fmt.Println(line)
	}
	// Output:
	// node n1, data in ./cohort-data/n1
	// cluster cohort on 127.0.0.1:7400, joins 127.0.0.1:7400, cluster-expect 1
	// cache limiter: 100000 items of 8 bytes, replicated
	// http on :8081
	// rules: 7
}

func ExampleHelp() {
	Help(os.Stdout, Search("cluster-role"))
	// Output:
	// cluster:
	//   --cluster-role voter|client
	//       the value client makes this node a gateway node, which has a copy of the cluster's state but does not count toward the quorum (default voter)
}

// A reload uses the file contents that were validated, even if the file has changed since.
func TestReloadUsesCachedFileContents(t *testing.T) {
	path := filepath.Join(t.TempDir(), "node.ini")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}

	write("[cohort]\nnode = before\n")
	checked, err := Load(path, nil, os.LookupEnv)
	if err != nil {
		t.Fatal(err)
	}

	write("[coh")
	again, err := Reload(path, nil, os.LookupEnv, checked.FileContents)
	if err != nil || again.Node != "before" {
		t.Errorf("Reload = %q, %v; want the node name from the validated contents", again.Node, err)
	}
}
