//go:build integration

package deploy

import (
	"bytes"
	"debug/buildinfo"
	"debug/elf"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/internal/testenv"
)

func TestPackageVersionsSortInReleaseOrder(t *testing.T) {
	previous := "0"
	for _, v := range []struct{ described, want string }{
		{"v0.0.0-9-gf234567-dirty", "0.0.0+9.gf234567.dirty"},
		{"v0.0.0-10-g1234567", "0.0.0+10.g1234567"},
		{"dev", "0.0.0+dev"},
		{"v1.2.3-rc.1", "1.2.3~rc.1"},
		{"v1.2.3-rc.1-4-gabc1234", "1.2.3~rc.1+4.gabc1234"},
		{"v1.2.3", "1.2.3"},
		{"v1.2.3-dirty", "1.2.3+0.dirty"},
		{"v1.2.3-4-gabc1234-dirty", "1.2.3+4.gabc1234.dirty"},
		{"v1.2.3-10-g0123456", "1.2.3+10.g0123456"},
		{"v1.2.4", "1.2.4"},
	} {
		got := harness.Output(t, "../..", "sh", "packaging/version.sh", v.described)
		if got != v.want {
			t.Errorf("the package version of %s is %s, want %s", v.described, got, v.want)
		}
		harness.Output(t, "../..", "dpkg", "--compare-versions", previous, "lt", got)
		previous = got
	}
}

func TestPackageVersionIncreasesWithEachCommit(t *testing.T) {
	scripts, err := filepath.Abs("../../packaging")
	if err != nil {
		t.Fatal(err)
	}

	repo, previous := t.TempDir(), "0"
	git := func(args ...string) {
		harness.Output(t, repo, "git", append([]string{"-c", "user.name=test", "-c", "user.email=test@example.com"}, args...)...)
	}
	git("init")
	tags := map[int]string{5: "experiment", 20: "v1.0.0-rc.1", 25: "v1.0.0"}

	for i := range 40 {
		git("commit", "--allow-empty", "--message", strconv.Itoa(i))
		if tag := tags[i]; tag != "" {
			git("tag", tag)
		}
		version := harness.Output(t, repo, "sh", scripts+"/version.sh", harness.Output(t, repo, "sh", scripts+"/describe.sh"))
		harness.Output(t, repo, "dpkg", "--compare-versions", previous, "lt", version)
		previous = version
	}
}

func TestPackageScriptsPassShellcheck(t *testing.T) {
	scripts, _ := filepath.Glob("../../packaging/*.sh") // the pattern is valid
	harness.Output(t, ".", "shellcheck", scripts...)
}

func TestMakeOnMacOSPointsToDockerCompose(t *testing.T) {
	dir := t.TempDir()
	if err := os.WriteFile(filepath.Join(dir, "uname"), []byte("#!/bin/sh\necho Darwin\n"), 0o755); err != nil {
		t.Fatal(err)
	}

	t.Setenv("PATH", dir+":"+os.Getenv("PATH"))
	t.Setenv("MAKEFLAGS", "")
	for _, target := range []string{"build", "run", "test"} {
		out, err := exec.Command("make", "--dry-run", "--no-print-directory", "-C", "../..", target).CombinedOutput()
		if err == nil || !bytes.Contains(out, []byte("docker compose up")) || bytes.Count(out, []byte("\n")) != 1 {
			t.Errorf("make %s: %v, want a failure with one line about Docker Compose:\n%s", target, err, out)
		}
	}
	harness.Output(t, "../..", "make", "--dry-run", "dist", "image")
}

func TestWorkflowsPassActionlint(t *testing.T) {
	harness.Output(t, "../..", "make", "lint-workflows")
}

// The script runs on a private /etc, which has only root and the given users.
func TestPackageAddsNewAndExistingUsersToAppGroup(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "a mount namespace needs root")
	}
	const script = `mount -t tmpfs tmpfs /etc && mount -t tmpfs tmpfs /var/log &&
		echo root:x:0:0::/root:/bin/sh >/etc/passwd && echo root:x:0: >/etc/group &&
		for user in $0; do useradd --system --user-group "$user" || exit; done &&
		sh preinstall.sh && id -Gn cohort && id -Gn cohort-app && id -Gn cohort-gateway`

	for _, existing := range []string{"", "cohort-app", "cohort cohort-app cohort-gateway"} {
		got := harness.Output(t, "../../packaging", "unshare", "--mount", "sh", "-c", script, existing)
		if want := "cohort cohort-apps\ncohort-app cohort-apps\ncohort-gateway"; strings.TrimSpace(got) != want {
			t.Errorf("with the existing users %q, the groups are %q, want %q", existing, got, want)
		}
	}
}

// The scripts call systemctl only where systemd runs, so the test gives them a private /run and a recording systemctl.
func TestPackageScriptsStopNodeOnlyOnRemoval(t *testing.T) {
	if os.Geteuid() != 0 {
		testenv.SkipOrFail(t, "a mount namespace needs root")
	}
	const script = `mount -t tmpfs tmpfs /run && mkdir -p "$0" && systemctl() { echo "systemctl $*"; } && file=$1 && shift && . "$file"`

	for _, c := range []struct{ call, want string }{
		{"postinstall.sh configure", "daemon-reload"},
		{"postinstall.sh configure 1.0.0", "daemon-reload"},
		{"postinstall.sh 2", "daemon-reload"},
		{"preremove.sh upgrade 1.0.1", ""},
		{"preremove.sh 1", ""},
		{"preremove.sh remove", "disable --now cohort-gateway.service; disable --now cohort.service"},
		{"preremove.sh 0", "disable --now cohort-gateway.service; disable --now cohort.service"},
		{"postremove.sh purge", "daemon-reload"},
	} {
		for dir, want := range map[string]string{"/run/systemd/system": c.want, "/run/other": ""} {
			args := append([]string{"--mount", "sh", "-c", script, dir}, strings.Fields("./"+c.call)...)
			var calls []string
			for line := range strings.SplitSeq(harness.Output(t, "../../packaging", "unshare", args...), "\n") {
				if call, ok := strings.CutPrefix(line, "systemctl "); ok {
					calls = append(calls, call)
				}
			}

			if got := strings.Join(calls, "; "); got != want {
				t.Errorf("%s with %s calls systemctl %q, want %q", c.call, dir, got, want)
			}
		}
	}
}

func TestDistBuildsCompletePackages(t *testing.T) {
	testenv.DependOnSources(t)
	dist, root := t.TempDir(), t.TempDir()
	harness.Output(t, "../..", "make", "dist", "DIST="+dist, "VERSION=v1.2.3-rc.1", "ARCHS="+runtime.GOARCH)
	const binary, notices = "cohort", "THIRD-PARTY-NOTICES"
	archive := "cohort_1.2.3-rc.1_linux_" + runtime.GOARCH + ".tar.gz"
	harness.Output(t, dist, "tar", "-xf", archive, binary, "LICENSE", notices)
	deb, rpm := "cohort_1.2.3-rc.1_"+runtime.GOARCH+".deb", "cohort_1.2.3-rc.1_"+runtime.GOARCH+".rpm"
	harness.Output(t, dist, "dpkg-deb", "--extract", deb, root)

	common := []string{
		"drwxr-x--- root/cohort /etc/cohort",
		"drwx------ cohort/cohort /var/lib/cohort",
		"drwx------ cohort-gateway/cohort-gateway /var/lib/cohort-gateway",
		"drwx------ cohort-app/cohort-app /var/lib/cohort-app",
		"-rwxr-xr-x root/root /usr/bin/cohort",
		"-rw-r--r-- root/root /usr/lib/cohort/gateway-defaults.ini",
		"-rw-r--r-- root/root /usr/lib/systemd/system/cohort-gateway.service",
		"-rw-r--r-- root/root /usr/lib/systemd/system/cohort.service",
		"-rw-r--r-- root/root /usr/lib/tmpfiles.d/cohort.conf",
		"-rw-r--r-- root/root /etc/needrestart/conf.d/cohort.conf",
		"-rw-r--r-- root/root /usr/share/man/man1/cohort.1.gz",
		"-rw-r--r-- root/root /usr/share/bash-completion/completions/cohort",
		"-rw-r--r-- root/root /usr/share/fish/vendor_completions.d/cohort.fish",
	}

	// The package must contain each page that the binary names.
	pages := strings.Fields(harness.Output(t, dist, "sh", "-c", "grep -aoE 'docs/[a-z/-]+\\.md' "+binary+" | sort -u"))
	if len(pages) < 5 {
		t.Errorf("the binary names only %q", pages)
	}

	expectFiles := func(t *testing.T, got []string, specific ...string) {
		t.Helper()
		want := slices.Concat(common, specific)
		for _, page := range pages {
			want = append(want, "-rw-r--r-- root/root /usr/share/doc/cohort/"+page)
		}

		got = slices.DeleteFunc(got, func(entry string) bool { // other documentation
			return !slices.Contains(want, entry) && regexp.MustCompile(`^(-rw-r--r--|drwxr-xr-x) root/root /usr/share/doc/cohort\b`).MatchString(entry)
		})
		slices.Sort(got)
		slices.Sort(want)
		if !slices.Equal(got, want) {
			t.Errorf("the package contains\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
		}
	}

	t.Run("checksums", func(t *testing.T) {
		want := deb + ": OK\n" + rpm + ": OK\n" + archive + ": OK"
		if got := harness.Output(t, dist, "sha256sum", "--check", "SHA256SUMS"); got != want {
			t.Errorf("sha256sum printed\n%s\nwant\n%s", got, want)
		}
	})

	t.Run("archive", func(t *testing.T) {
		guide := harness.Output(t, "../..", "cat", "docs/install.md")
		for _, file := range regexp.MustCompile(`packaging/[\w.-]+`).FindAllString(guide, -1) {
			if harness.Output(t, dist, "tar", "-xOf", archive, file) != harness.Output(t, "../..", "cat", file) {
				t.Errorf("%s differs from that of the repository", file)
			}
		}
	})

	t.Run("binary", func(t *testing.T) {
		harness.Output(t, dist, "cmp", binary, root+"/usr/bin/cohort")
		if got := harness.Output(t, dist, filepath.Join(dist, binary), "version"); !strings.HasPrefix(got, "cohort v1.2.3-rc.1 ") {
			t.Errorf("cohort version printed %q", got)
		}

		f, err := elf.Open(filepath.Join(dist, binary))
		if err != nil {
			t.Fatal(err)
		}
		defer f.Close()
		if f.Section(".interp") != nil {
			t.Error("the binary is dynamically linked")
		}
	})

	t.Run("notices", func(t *testing.T) {
		harness.Output(t, dist, "cmp", notices, root+"/usr/share/doc/cohort/"+notices)
		info, err := buildinfo.ReadFile(filepath.Join(dist, binary))
		if err != nil {
			t.Fatal(err)
		}

		wanted := []string{"Mozilla Public License, version 2.0", "-- NOTICE\n", "-- yescrypt/LICENSE\n"}
		for _, m := range info.Deps {
			wanted = append(wanted, "== "+m.Path+"@"+m.Version+"\n")
		}
		text := harness.Output(t, dist, "cat", notices)

		for _, want := range wanted {
			if !strings.Contains(text, want) {
				t.Errorf("the notices lack %q", want)
			}
		}
	})

	t.Run("deb", func(t *testing.T) {
		if got, want := harness.Output(t, dist, "dpkg-deb", "--show", deb), "cohort\t1.2.3~rc.1"; got != want {
			t.Errorf("the package is %q, want %q", got, want)
		}
		var files []string

		for line := range strings.Lines(harness.Output(t, dist, "dpkg-deb", "--contents", deb)) {
			f := strings.Fields(line)
			if entry := f[0] + " " + f[1]; entry != "drwxr-xr-x root/root" { // a parent directory
				files = append(files, entry+" /"+strings.Trim(f[5], "./"))
			}
		}

		expectFiles(t, files, "-rw-r--r-- root/root /usr/share/zsh/vendor-completions/_cohort", "-rw-r--r-- root/root /usr/share/doc/cohort/copyright",
			"-rw-r--r-- root/root /usr/share/doc/cohort/"+notices, "-rw-r--r-- root/root /usr/share/lintian/overrides/cohort")
		control := t.TempDir()
		harness.Output(t, dist, "dpkg-deb", "--control", deb, control)
		for name, source := range map[string]string{"preinst": "preinstall", "postinst": "postinstall", "prerm": "preremove", "postrm": "postremove"} {
			harness.Output(t, "../../packaging", "cmp", source+".sh", filepath.Join(control, name))
		}
	})

	t.Run("lintian", func(t *testing.T) {
		report := harness.Output(t, dist, "lintian", "--fail-on", "none", "--no-override", deb)
		got := regexp.MustCompile(`(?m)^E: .*`).FindAllString(report, -1)
		if want := []string{"E: cohort: statically-linked-binary [usr/bin/cohort]"}; !slices.Equal(got, want) {
			t.Errorf("without overrides, lintian reports %q, want %q", got, want)
		}
		harness.Output(t, dist, "lintian", "--fail-on", "error", deb)
		harness.Output(t, root, "grep", "^Copyright: .* The cohort Authors$", "usr/share/doc/cohort/copyright")
	})

	t.Run("rpm", func(t *testing.T) {
		query := func(format string) string {
			return harness.Output(t, dist, "rpm", "--dbpath", t.TempDir(), "--query", "--package", "--queryformat", format, rpm)
		}
		if got, want := query("%{NAME} %{VERSION}-%{RELEASE}"), "cohort 1.2.3~rc.1-1"; got != want {
			t.Errorf("the package is %q, want %q", got, want)
		}
		expectFiles(t, strings.Split(query(`[%{FILEMODES:perms} %{FILEUSERNAME}/%{FILEGROUPNAME} %{FILENAMES}\n]`), "\n"),
			"-rw-r--r-- root/root /usr/share/zsh/site-functions/_cohort", "-rw-r--r-- root/root /usr/share/licenses/cohort/LICENSE",
			"-rw-r--r-- root/root /usr/share/licenses/cohort/"+notices)

		for tag, source := range map[string]string{"PREIN": "preinstall", "POSTIN": "postinstall", "PREUN": "preremove", "POSTUN": "postremove"} {
			if query("%{"+tag+"}") != harness.Output(t, "../../packaging", "cat", source+".sh") {
				t.Errorf("%s is not %s.sh", tag, source)
			}
		}
	})

	t.Run("man page", func(t *testing.T) {
		page := harness.Output(t, root, "man", "--warnings", "--local-file", "usr/share/man/man1/cohort.1.gz")
		if !strings.Contains(page, "cohort limit reset LIMIT KEY") || strings.Contains(page, "troff:") {
			t.Errorf("the page is incomplete or causes warnings:\n%s", page)
		}
	})

	t.Run("needrestart", func(t *testing.T) {
		const exempt = `do "./etc/needrestart/conf.d/cohort.conf"; %rc = %{$nrconf{override_rc}};
			for $unit (@ARGV) { print "$unit " if grep { $unit =~ $_ && !$rc{$_} } keys %rc }`
		got := harness.Output(t, root, "perl", "-e", exempt, "cohort.service", "cohort-job.service", "cohorts.service", "my-cohort.service")
		if want := "cohort.service cohort-job.service"; strings.TrimSpace(got) != want {
			t.Errorf("the exempt units are %q, want %q", got, want)
		}
	})

	t.Run("unit", func(t *testing.T) {
		text, err := os.ReadFile(root + "/usr/lib/systemd/system/cohort.service")
		if err != nil {
			t.Fatal(err)
		}

		for _, line := range []string{
			"Type=notify", "User=cohort", "KillMode=process", "Delegate=yes", "ExecReload=/usr/bin/cohort reload --data /var/lib/cohort",
			"OOMScoreAdjust=-999", "OOMPolicy=continue", "TasksMax=infinity",
		} {
			if !bytes.Contains(text, []byte("\n"+line+"\n")) {
				t.Errorf("the unit lacks %s", line)
			}
		}

		// systemd-analyze checks that the executable exists. It reports unknown settings without failing.
		t.Setenv("MANPATH", root+"/usr/share/man")
		for _, name := range []string{"cohort.service", "cohort-gateway.service"} {
			packaged := harness.Output(t, root, "cat", "usr/lib/systemd/system/"+name)
			unit := filepath.Join(t.TempDir(), name)
			harness.WriteFile(t, unit, strings.ReplaceAll(packaged, "/usr/bin/cohort ", root+"/usr/bin/cohort "))
			if out := harness.Output(t, root, "systemd-analyze", "verify", unit); strings.Contains(out, "cohort") {
				t.Errorf("systemd-analyze verify %s printed:\n%s", name, out)
			}
		}
	})
}
