//go:build integration

package webdav

import (
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"github.com/cohortd/cohort/internal/testenv"
)

// crashEnv makes the test binary send a single request to a share, as the child process that the test kills.
const crashEnv = "COHORT_TEST_CRASH"

// mutatingSyscalls lists the system calls that change a directory or a file's attributes. Nothing visible to clients
// happens between two of them, because data is written only to temporary files.
const mutatingSyscalls = "?renameat,renameat2,?linkat,?unlinkat,?mkdirat,?symlinkat,?fsetxattr,?fdatasync,?fsync,?utimensat,?fchmod"

// If the process is killed at any system call of a request, then after Sweep the share is in the state before the
// request or the state after it.
func TestCrashAtAnySyscallIsAtomic(t *testing.T) {
	if dir, request, ok := strings.Cut(os.Getenv(crashEnv), "\n"); ok {
		runtime.LockOSThread() // strace counts calls per thread
		sendOnce(t, dir, request)
		return
	}

	strace := testenv.RequireProgram(t, "strace")
	for _, request := range []string{
		"PUT /dav/new\n\nnew",
		"PUT /dav/file\n\nnew",
		"PROPPATCH /dav/file\n\n" + setBody("p", "new"),
		"PROPPATCH /dav/dir\n\n" + setBody("p", "new"),
		"PROPPATCH /dav/file\n\n" + setBody("p", "of "+noise(8<<10)), // too large for an extended attribute
		"MKCOL /dav/new",
		"DELETE /dav/file",
		"DELETE /dav/dir",
		"MOVE /dav/file\nDestination: /dav/new",
		"MOVE /dav/file\nDestination: /dav/other",
		"MOVE /dav/file\nDestination: /dav/dir",
		"MOVE /dav/dir\nDestination: /dav/new",
		"MOVE /dav/dir\nDestination: /dav/full",
		"MOVE /dav/dir\nDestination: /dav/file",
		"COPY /dav/file\nDestination: /dav/new",
		"COPY /dav/file\nDestination: /dav/other",
		"COPY /dav/dir\nDestination: /dav/new",
		"COPY /dav/dir\nDestination: /dav/full",
		"COPY /dav/file\nDestination: /dav/full",
		"PUT /dav/book/new\n\n" + vcard("new"),
		"DELETE /dav/book/card",
		"MOVE /dav/book/card\nDestination: /dav/book/new",
	} {
		name, _, _ := strings.Cut(request, "\n\n")
		t.Run(strings.ReplaceAll(strings.ReplaceAll(name, "\nDestination:", ""), "/dav/", ""), func(t *testing.T) {
			t.Parallel()
			before, after := crashShare(t).state(), crashShare(t)
			if w := after.do(request); w.Code/100 != 2 {
				t.Fatalf("%d %s", w.Code, w.Body)
			}
			killedAtEachStep(t, strace, request, before, after.state())
		})
	}
}

func killedAtEachStep(t *testing.T, strace, request string, before, after map[string]string) {
	log := filepath.Join(t.TempDir(), "steps")
	s, err := runTraced(t, request, strace, "-f", "-o", log, "-e", "trace="+mutatingSyscalls)
	if state := s.state(); err != nil || !maps.Equal(state, after) {
		t.Fatalf("%q, want %q; %v", state, after, err)
	}

	text, err := os.ReadFile(log)
	if err != nil {
		t.Fatal(err)
	}
	wantFinalFsync(t, string(text))

	calls := regexp.MustCompile(`(?m)^\d+ +(\w+)\(`).FindAllStringSubmatch(string(text), -1)
	if len(calls) < 3 { // two calls belong to startup
		t.Fatalf("no mutating system calls in\n%s", text)
	}

	nth := map[string]int{} // strace counts each system call separately
	for _, call := range calls {
		nth[call[1]]++
		step := fmt.Sprintf("%s %d", call[1], nth[call[1]])
		s, err := runTraced(t, request, strace, "-f", "-o", os.DevNull, "-e", fmt.Sprintf("inject=%s:signal=KILL:when=%d", call[1], nth[call[1]]))
		if err == nil {
			t.Fatalf("%s: process was not killed", step)
		}
		if state := s.state(); !maps.Equal(state, before) && !maps.Equal(state, after) {
			t.Errorf("killed at %s: %q, which is neither %q nor %q", step, state, before, after)
		}
		s.wantUIDsEnforced(step)
	}
}

// undurableCall matches successful system calls whose effect is lost on power failure unless an fsync follows.
var undurableCall = regexp.MustCompile(`(?m)^\d+ +(?:fsetxattr|renameat2?|linkat|unlinkat|mkdirat|symlinkat)\(.* = 0$`)

// wantFinalFsync checks that an fsync follows the last change, before the response is sent.
func wantFinalFsync(t *testing.T, trace string) {
	t.Helper()
	all := undurableCall.FindAllStringIndex(trace, -1)
	if last := all[len(all)-1]; !strings.Contains(trace[last[1]:], "fsync") {
		t.Errorf("no fsync before the response, after: %s", trace[last[0]:last[1]])
	}
}

// wantUIDsEnforced checks that the address book rejects exactly the UIDs that it contains.
func (s *testShare) wantUIDsEnforced(step string) {
	s.t.Helper()
	book := s.files()
	for _, uid := range []string{"card", "new"} {
		existing := strings.Contains(book["book/card"]+book["book/new"], "UID:"+uid+"\r\n")
		if w := s.do("PUT /dav/book/another" + uid + "\n\n" + vcard(uid)); (w.Code == http.StatusConflict) != existing {
			s.t.Errorf("killed at %s: status %d for a second object with UID %s (UID exists: %v)", step, w.Code, uid, existing)
		}
	}
}

// runTraced sends a request to a new share from a child process under strace, and then runs Sweep.
func runTraced(t *testing.T, request string, strace ...string) (*testShare, error) {
	s := crashShare(t)
	c := exec.Command(strace[0], append(strace[1:], os.Args[0], "-test.run=^TestCrashAtAnySyscallIsAtomic$")...)
	c.Env = append(os.Environ(), crashEnv+"="+s.dir+"\n"+request)
	out, err := c.CombinedOutput()
	var died *exec.ExitError
	if err != nil && (!errors.As(err, &died) || died.Sys().(syscall.WaitStatus).Signal() != syscall.SIGKILL) {
		t.Fatalf("%v\n%s", err, out)
	}
	s.Sweep(t.Context())
	return s, err
}

// crashShare returns a share that contains files and directories with dead properties.
func crashShare(t *testing.T) *testShare {
	s := newShare(t, Config{Sync: syncFull})
	s.writeFile("file", "file")
	s.writeFile("other", "other")
	s.writeFile("dir/a", "dir/a")
	s.writeFile("dir/sub/b", "dir/sub/b")
	s.writeFile("full/c", "full/c")
	s.want(http.StatusCreated, "MKCOL /dav/book\n\n"+addressbookBody)
	s.want(http.StatusCreated, "PUT /dav/book/card\n\n"+vcard("card"))
	for _, name := range []string{"file", "other", "dir", "dir/a", "full"} {
		s.want(http.StatusMultiStatus, "PROPPATCH /dav/"+name+"\n\n"+setBody("p", "of "+name))
	}
	return s
}

// state returns the names, contents and properties that are visible to clients.
func (s *testShare) state() map[string]string {
	s.t.Helper()
	all := s.files()
	maps.DeleteFunc(all, func(name, _ string) bool { return strings.Contains(name, reservedPrefix) })
	for name := range all {
		_, value, _ := strings.Cut(s.want(http.StatusMultiStatus, "PROPFIND /dav/"+name+"\nDepth: 0\n\n"+propBody("p")).Body.String(), "of ")
		value, _, _ = strings.Cut(value, "<")
		all[name] += " " + value
	}
	return all
}

// noise returns deterministic pseudo-random text that compresses poorly.
func noise(length int) string {
	b := make([]byte, length/2)
	rand.NewChaCha8([32]byte{}).Read(b)
	return hex.EncodeToString(b)
}

// sendOnce sends one request to a share of an existing directory.
func sendOnce(t *testing.T, dir, request string) {
	s, err := New(Config{Sync: syncFull, Mounts: []Mount{{Prefix: "/dav", Dir: dir, Where: "test"}}}, Deps{})
	if err != nil {
		t.Fatal(err)
	}
	if w := (&testShare{s, dir, t}).do(request); w.Code/100 != 2 {
		t.Fatalf("%d %s", w.Code, w.Body)
	}
}
