package webdav

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"
)

// spaceOf returns the quota properties of a collection.
func (s *testShare) spaceOf(path string) (available, used int64) {
	s.t.Helper()
	body := s.want(http.StatusMultiStatus, "PROPFIND "+path+"\nDepth: 0\n\n"+`<propfind xmlns="DAV:"><prop><quota-available-bytes/><quota-used-bytes/></prop></propfind>`).Body.String()
	found := regexp.MustCompile(`<D:quota-available-bytes>(\d+)<.*<D:quota-used-bytes>(\d+)<`).FindStringSubmatch(body)
	if found == nil {
		s.t.Fatalf("no quota of %s: %s", path, body)
	}
	available, _ = strconv.ParseInt(found[1], 10, 64) // the pattern matches only digits
	used, _ = strconv.ParseInt(found[2], 10, 64)
	return available, used
}

func quotaOf(steps int64) Config { return Config{Quotas: []Quota{{Bytes: steps * quotaBlock}}} }

// The requests go to one share in order. Its quota is six blocks.
func TestQuotaIsEnforcedForEveryMethod(t *testing.T) {
	s := newShare(t, quotaOf(6))
	three, five := strings.Repeat("3", 3*quotaBlock), strings.Repeat("5", 5*quotaBlock)
	for _, step := range []struct {
		request string
		status  int
		used    int64 // blocks in use afterwards
	}{
		{"PUT /dav/f\n\n" + three, 201, 3},
		{"PUT /dav/g\n\n" + three + "x", 507, 3},
		{"PUT /dav/f\n\n" + five, 204, 5}, // replacing frees the old file's blocks
		{"MKCOL /dav/d", 201, 6},
		{"MKCOL /dav/e", 507, 6},
		{"PUT /dav/empty\n\n", 507, 6},
		{"LOCK /dav/empty\n\n" + lockBody("exclusive"), 507, 6},
		{"COPY /dav/d\nDestination: /dav/e", 507, 6},
		{"COPY /dav/f\nDestination: /dav/e", 507, 6},
		{"MOVE /dav/f\nDestination: /dav/d/f", 201, 6}, // needs no extra space
		{"PUT /dav/d/f\n\n" + three, 204, 4},
		{"COPY /dav/d/f\nDestination: /dav/f", 507, 4},
		{"PUT /dav/d/f\n\nx", 204, 2},
		{"COPY /dav/d\nDestination: /dav/e", 201, 4},
		{"MOVE /dav/e\nDestination: /dav/d", 204, 2},
		{"DELETE /dav/d", 204, 0},
	} {
		name, _, _ := strings.Cut(step.request, "\n\n")
		w := s.do(step.request)
		if available, used := s.spaceOf("/dav/"); w.Code != step.status || used != step.used*quotaBlock || available+used != 6*quotaBlock {
			t.Fatalf("%s: status %d, %d used, %d available; want %d, %d used", name, w.Code, used, available, step.status, step.used*quotaBlock)
		}
		if refused := strings.Contains(w.Body.String(), "<D:quota-not-exceeded/>"); refused != (step.status == 507) {
			t.Errorf("%s: %s", name, w.Body)
		}
	}

	if left, err := filepath.Glob(filepath.Join(s.dir, "[^.]*")); err != nil || len(left) > 0 {
		t.Errorf("left over: %q, %v", left, err)
	}
}

// An upload of unknown length is aborted when it exceeds the quota, and the old file is kept.
func TestQuotaAbortsUploadOfUnknownLength(t *testing.T) {
	s := newShare(t, quotaOf(10))
	s.want(201, "PUT /dav/f\n\nold")
	body := &endlessReader{}
	r := httptest.NewRequest("PUT", "/dav/f", body)
	r.ContentLength = -1
	w := httptest.NewRecorder()
	s.ServeHTTP(w, r)

	if w.Code != 507 || body.read > 1<<20 {
		t.Errorf("status %d after %d bytes, want 507 and no more than a buffer beyond the quota", w.Code, body.read)
	}
	if files := s.files(); files["f"] != "old" || len(files) != 2 { // f and the usage file
		t.Errorf("remaining files: %q", files)
	}
}

type endlessReader struct{ read int }

func (e *endlessReader) Read(p []byte) (int, error) {
	e.read += len(p)
	return len(p), nil
}

// Unfinished uploads together may use at most the size of the quota.
func TestQuotaLimitsUnfinishedUploads(t *testing.T) {
	s := newShare(t, quotaOf(10))
	s.want(201, "PUT /dav/f\n\nold")
	reached, resume := make(chan struct{}), make(chan struct{})
	first := make(chan int)

	go func() {
		r := httptest.NewRequest("PUT", "/dav/slow", io.MultiReader(strings.NewReader(strings.Repeat("x", 8*quotaBlock)), &blockingReader{reached: reached, resume: resume}))
		w := httptest.NewRecorder()
		s.ServeHTTP(w, r)
		first <- w.Code
	}()

	<-reached
	if w := s.do("PUT /dav/g\n\n" + strings.Repeat("x", 8*quotaBlock)); w.Code != 507 {
		t.Errorf("status %d while another upload has most of the quota", w.Code)
	}

	close(resume)
	if status := <-first; status != 201 {
		t.Errorf("the first upload: status %d", status)
	}
	s.want(204, "PUT /dav/slow\n\nx")
	s.want(201, "PUT /dav/g\n\n"+strings.Repeat("x", 8*quotaBlock))
}

// blockingReader signals that it was reached, waits to be resumed and then returns EOF.
type blockingReader struct{ reached, resume chan struct{} }

func (r *blockingReader) Read([]byte) (int, error) {
	close(r.reached)
	<-r.resume
	return 0, io.EOF
}

// Of concurrent uploads to two nodes that serve one directory, exactly as many succeed as fit in the quota.
func TestQuotaIsEnforcedAcrossNodes(t *testing.T) {
	const writers, capacity = 24, 10
	a := newShare(t, quotaOf(capacity))
	b := a.secondServer(quotaOf(capacity))
	stored := countConcurrent(writers, func(i int) bool {
		return []*testShare{a, b}[i%2].do(fmt.Sprintf("PUT /dav/%d\n\n%s", i, strings.Repeat("x", quotaBlock))).Code == http.StatusCreated
	})
	files := len(a.files()) - 1 // excluding the usage file
	if _, used := b.spaceOf("/dav/"); stored != capacity || files != capacity || used != capacity*quotaBlock {
		t.Errorf("%d uploads accepted, %d files stored, %d bytes used; want %d", stored, files, used, capacity)
	}
}

// Home quotas and the quota of the enclosing share both apply.
func TestHomeAndShareQuotasBothApply(t *testing.T) {
	s := newShare(t, Config{
		PrincipalBase: "/dav/users/", Quotas: []Quota{{Name: "/dav", Bytes: 20 * quotaBlock}},
		HomeQuotas: []Quota{{Bytes: 4 * quotaBlock}, {Name: "bob", Bytes: 30 * quotaBlock}},
	})

	five := strings.Repeat("x", 5*quotaBlock)
	for user, want := range map[string]int{"ann": 507, "bob": 201} {
		s.doAs(user, "PROPFIND /dav/users/"+user+"/\nDepth: 0") // creates the home
		if w := s.doAs(user, "PUT /dav/users/"+user+"/f\n\n"+five); w.Code != want {
			t.Errorf("%s: status %d, want %d", user, w.Code, want)
		}
	}

	s.want(201, "PUT /dav/f\n\n"+five)
	if w := s.doAs("bob", "PUT /dav/users/bob/g\n\n"+strings.Repeat("x", 11*quotaBlock)); w.Code != 507 {
		t.Errorf("bob exceeded the share's quota: status %d", w.Code)
	}
	if w := s.doAs("ann", "MOVE /dav/f\nDestination: /dav/users/ann/f"); w.Code != 507 {
		t.Errorf("MOVE exceeded the home's quota: status %d", w.Code)
	}
	if w := s.doAs("ann", "DELETE /dav/users/ann/"); w.Code != 204 {
		t.Fatalf("ann's home cannot be deleted: status %d", w.Code)
	}

	for _, request := range []string{"PUT /dav/users/ann\n\n" + five, "LOCK /dav/users/ann\n\n" + lockBody("exclusive")} {
		if w := s.doAs("ann", request); w.Code != 403 {
			t.Errorf("a file replaced a home with a quota: %.20s: status %d", request, w.Code)
		}
	}
}

// A file cannot be created in place of the parent of the homes, because that would lock out every user.
func TestFileCannotReplaceParentOfHomes(t *testing.T) {
	s := newShare(t, Config{PrincipalBase: "/dav/users/"})
	s.want(403, "PUT /dav/users\n\nx")
	if w := s.doAs("ann", "PROPFIND /dav/users/ann/\nDepth: 0"); w.Code != 207 {
		t.Errorf("ann has no home: status %d", w.Code)
	}
}

// A recount picks up changes by other programs, and the recorded usage survives a restart.
func TestRecountFindsExternalChanges(t *testing.T) {
	s := newShare(t, quotaOf(100))
	s.writeFile("before/f", "x")
	if _, used := s.spaceOf("/dav/"); used != 2*quotaBlock {
		t.Errorf("%d used at first, want %d", used, 2*quotaBlock)
	}

	s.writeFile("past/the/server", strings.Repeat("x", quotaBlock+1))
	s = s.secondServer(quotaOf(100))
	s.want(201, "PUT /dav/f\n\nx")
	if _, used := s.spaceOf("/dav/"); used != 3*quotaBlock {
		t.Errorf("%d used before the recount, want %d", used, 3*quotaBlock)
	}

	for _, count := range []struct {
		after time.Duration
		used  int64
	}{{time.Hour, 3}, {0, 7}} { // a recount is skipped if any node did one recently
		for _, a := range s.allQuotaRoots() {
			if err := a.recount(t.Context(), count.after); err != nil {
				t.Fatal(err)
			}
		}
		if _, used := s.spaceOf("/dav/"); used != count.used*quotaBlock {
			t.Errorf("%d used after recount(%v); want %d", used, count.after, count.used*quotaBlock)
		}
	}

	if err := os.WriteFile(filepath.Join(s.dir, quotaFile), []byte("torn"), 0o600); err != nil {
		t.Fatal(err)
	}
	if _, used := s.spaceOf("/dav/"); used != 7*quotaBlock {
		t.Errorf("%d used after the usage file was corrupted, want %d", used, 7*quotaBlock)
	}
}

// The usage file is not world-readable, because any reader could lock it and block all writers. A scan time in the
// future, from a wrong clock, does not stop recounts.
func TestUsageFileIsPrivateAndToleratesFutureTime(t *testing.T) {
	s := newShare(t, quotaOf(100))
	defer syscall.Umask(syscall.Umask(0))
	s.want(201, "PUT /dav/f\n\nx")
	file := filepath.Join(s.dir, quotaFile)
	if info, err := os.Stat(file); err != nil || info.Mode().Perm()&0o007 != 0 {
		t.Errorf("usage file is accessible to other users: %v, %v", info.Mode(), err)
	}

	s.writeFile("g", "written directly")
	if err := os.WriteFile(file, fmt.Appendf(nil, usageFormat, quotaBlock, 0, time.Now().AddDate(50, 0, 0).Unix()), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := s.allQuotaRoots()[0].recount(t.Context(), time.Hour); err != nil {
		t.Fatal(err)
	}
	if _, used := s.spaceOf("/dav/"); used != 2*quotaBlock {
		t.Errorf("%d used after a recount with a last scan time in the future, want %d", used, 2*quotaBlock)
	}
}

// RunMaintenance recounts at startup and then periodically.
func TestMaintenanceRecountsPeriodically(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newShare(t, quotaOf(100))
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		s.want(201, "PUT /dav/f\n\nx")

		s.writeFile("g", "written directly")
		go s.RunMaintenance(ctx)
		for _, want := range []int64{2, 3} {
			synctest.Wait()
			if _, used := s.spaceOf("/dav/"); used != want*quotaBlock {
				t.Errorf("%d used, want %d", used, want*quotaBlock)
			}
			s.writeFile("h", "written directly")
			time.Sleep(11 * time.Minute)
		}
	})
}

func TestCorrectedUsage(t *testing.T) {
	for _, tt := range []struct{ used, found, churn, want int64 }{
		{5, 5, 0, 5}, {5, 7, 0, 7}, {5, 3, 0, 3}, // no concurrent writes: the scan is exact
		{5, 7, 2, 5}, {5, 3, 2, 5}, // concurrent writes explain the difference
		{5, 9, 2, 7}, {9, 3, 2, 5}, // concurrent writes explain only part of it
	} {
		if got := correctedUsage(tt.used, tt.found, tt.churn); got != tt.want {
			t.Errorf("correctedUsage(%d, %d, %d) = %d, want %d", tt.used, tt.found, tt.churn, got, tt.want)
		}
	}
}

// A recount that runs concurrently with writes does not corrupt a correct usage file.
func TestRecountDuringWritesKeepsUsageCorrect(t *testing.T) {
	s := newShare(t, quotaOf(1000))
	s.want(201, "MKCOL /dav/a")
	area := s.allQuotaRoots()[0]
	var writing atomic.Int64
	writing.Store(4)

	countConcurrent(5, func(i int) bool {
		for i == 0 && writing.Load() > 0 {
			if err := area.recount(t.Context(), 0); err != nil {
				t.Error(err)
			}
		}
		defer writing.Add(-1)

		for n := range 40 * min(i, 1) {
			s.do(fmt.Sprintf("PUT /dav/a/%d\n\n%s", i, strings.Repeat("x", n*1000)))
			s.do(fmt.Sprintf("COPY /dav/a\nDestination: /dav/%d", i))
			s.do(fmt.Sprintf("MOVE /dav/%d\nDestination: /dav/%d.%d", i, i, n%3))
			s.do(fmt.Sprintf("DELETE /dav/%d.%d", i, (n+1)%3))
		}
		return true
	})

	_, used := s.spaceOf("/dav/")
	if existing, err := area.tree.measure(t.Context(), root); err != nil || existing != used {
		t.Errorf("%d recorded, %d on disk, %v", used, existing, err)
	}
}

// After any sequence of requests, the usage files of a share and its homes agree with a scan.
func TestUsageMatchesScanAfterRandomRequests(t *testing.T) {
	rapid.Check(t, func(rt *rapid.T) {
		s, m := newShare(t, Config{
			PrincipalBase: "/dav/", Homes: homesShared, Quotas: []Quota{{Bytes: 12 * quotaBlock}}, HomeQuotas: []Quota{{Bytes: 5 * quotaBlock}},
		}), treeModel{}
		name := rapid.SampledFrom([]string{"a", "b", "c", "a/a", "a/b", "b/a", "b/b", "a/a/a", "a/b/a"})

		for range rapid.IntRange(1, 40).Draw(rt, "requests") {
			request, _ := drawRequest(rt, m, name)
			if w := s.do(request); w.Code >= 500 && w.Code != http.StatusInsufficientStorage {
				rt.Fatalf("%q: status %d: %s", request, w.Code, w.Body)
			}

			for _, a := range s.allQuotaRoots() {
				l, err := a.open(t.Context())
				if err != nil {
					rt.Fatal(err)
				}
				l.f.Close()
				if existing, err := a.tree.measure(t.Context(), a.name); err != nil || existing != l.used || existing > a.limit {
					rt.Fatalf("%q: %s has %d, its usage file records %d, its limit is %d, %v", request, a.path, existing, l.used, a.limit, err)
				}
			}
		}
	})
}
