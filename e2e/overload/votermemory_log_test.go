//go:build integration

package overload

import (
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/cohortd/cohort/e2e/internal/harness"
	"github.com/cohortd/cohort/e2e/internal/vnet"
)

var stateMiB = flag.Int("state", 400, "MiB of cached pages in TestLordWithLargeStateKeepsLeaseThroughUpgrade")

// pageFloodConfig is the configuration of a gateway that stores every page. The first verb is for further keys of its cache.
const pageFloodConfig = `cache2 = name=pages,items=100000,blocksize=1000000,purge_lru=1%s
cache2 = name=downloads,items=100000
limit = name=web,rate=1000000/m,allowance=off
route = ^/limited limit:web
route = ^/limited return:200
route = ^/releases/(\w+\.zip)$ cacheinc:key=$1,name=downloads,expires=24h,unavailable=open
route = ^/releases/ return:200
route = ^/page cachestore:key=${REQUEST_URI},name=pages
http-to = %s
`

// pageFlood is a cluster whose voters have small file systems, and whose gateway stores what visitors request.
type pageFlood struct {
	*smallVoters
	gateway  *harness.Node
	upstream string
	bridge   *vnet.Host // has the gateway, its upstream and the visitors
	client   *http.Client
	urls     atomic.Int64 // requested so far
}

// newPageFlood prepares the nodes without starting them. Each voter has the given memory and disk in MiB. cacheKeys is
// appended to the definition of the page cache.
func newPageFlood(t *testing.T, memory, disk int64, cacheKeys string) *pageFlood {
	var disks []string
	for range 3 {
		disks = append(disks, harness.MountExt4(t, t.TempDir(), fmt.Sprint(disk, "M")))
	}

	f := &pageFlood{smallVoters: newVotersWithMemory(t, "", memory<<20), upstream: "127.0.0.1:8000"}
	f.gateway = f.newGateway(fmt.Sprintf(pageFloodConfig, cacheKeys, f.upstream))
	f.gateway.Data = harness.MemoryDir(t) + "/gateway" // a real gateway would not share the disk of the voters
	f.bridge = f.newBridge()
	for i, p := range f.Nodes {
		p.Data = filepath.Join(disks[i], "data")
		attach(f.bridge, p, i)
	}

	dial := func(ctx context.Context, network, addr string) (conn net.Conn, err error) {
		err = f.bridge.Inside(func() error {
			conn, err = new(net.Dialer).DialContext(ctx, network, addr)
			return err
		})
		return conn, err
	}
	f.client = &http.Client{Timeout: harness.WaitTimeout, Transport: &http.Transport{DialContext: dial, MaxIdleConnsPerHost: 100}}
	t.Cleanup(f.client.CloseIdleConnections)
	f.servePages()
	return f
}

// servePages starts the upstream, which responds to /page/SIZE/ID with SIZE bytes.
func (f *pageFlood) servePages() {
	var listener net.Listener
	if err := f.bridge.Inside(func() (err error) {
		listener, err = net.Listen("tcp", f.upstream)
		return err
	}); err != nil {
		f.T.Fatal(err)
	}

	page := []byte(strings.Repeat("p", 1_000_000))
	mux := http.NewServeMux()
	mux.HandleFunc("/page/{size}/{id}", func(w http.ResponseWriter, r *http.Request) {
		size, _ := strconv.Atoi(r.PathValue("size"))
		w.Write(page[:size])
	})

	server := &http.Server{Handler: mux}
	go server.Serve(listener)
	f.T.Cleanup(func() { server.Close() })
}

func (f *pageFlood) start() {
	f.startVoters()
	f.gateway.Start()
	harness.WaitUntil(f.T, "the gateway is ready", func() bool { return f.get("/ping") == http.StatusOK })
}

// get returns the status of the gateway's response, or 0 if there is none.
func (f *pageFlood) get(path string) int {
	resp, err := f.client.Get("http://" + f.gateway.HTTP + path)
	if err != nil {
		return 0
	}
	defer resp.Body.Close()
	io.Copy(io.Discard, resp.Body)
	return resp.StatusCode
}

// visit starts visitors that request distinct URLs, which format makes from a number, until stop is called.
func (f *pageFlood) visit(visitors int, format string) (stop func()) {
	var stopped atomic.Bool
	var wg sync.WaitGroup
	for range visitors {
		wg.Go(func() {
			for !stopped.Load() {
				f.get(fmt.Sprintf(format, f.urls.Add(1)))
			}
		})
	}

	stop = func() {
		stopped.Store(true)
		wg.Wait()
	}
	f.T.Cleanup(stop)
	return stop
}

// awaitURLs waits until the visitors have requested n more URLs.
func (f *pageFlood) awaitURLs(n int) {
	end := f.urls.Load() + int64(n)
	harness.WaitUntil(f.T, fmt.Sprint(n, " URLs are requested"), func() bool { return f.urls.Load() >= end })
}

// logMiB returns the size of the largest log file of the cache group. The files never shrink.
func (f *pageFlood) logMiB() (largest int64) {
	for _, p := range f.Nodes {
		if info, err := os.Stat(p.Data + "/cache/log.db"); err == nil {
			largest = max(largest, info.Size()>>20)
		}
	}
	return largest
}

// diskMiB returns the largest usage of the voters' file systems.
func (f *pageFlood) diskMiB() (largest int64) {
	for _, p := range f.Nodes {
		var fs unix.Statfs_t
		if unix.Statfs(p.Data, &fs) == nil {
			largest = max(largest, int64(fs.Blocks-fs.Bfree)*fs.Bsize>>20)
		}
	}
	return largest
}

var renewalGap = regexp.MustCompile(`msg="lease renewed after upgrade".* since_last=(\S+)`)

// upgradeLord upgrades the lord, checks that it has kept its daemon, and returns the gap between its renewals.
func (f *pageFlood) upgradeLord() string {
	f.T.Helper()
	lord := f.WaitLord()
	before := len(renewalGap.FindAllString(lord.Log.String(), -1))
	if out, code := f.Cohort("upgrade", "--data", lord.Data); code != 0 {
		f.T.Fatalf("cohort upgrade: exit code %d: %s", code, out)
	}

	var gaps [][]string
	harness.WaitUntil(f.T, "the lord renews its lease", func() bool {
		gaps = renewalGap.FindAllStringSubmatch(lord.Log.String(), -1)
		return len(gaps) > before || !slices.Equal(f.Daemons(), []harness.Process{f.daemon})
	})
	f.expectUndisturbed()
	if f.T.Failed() {
		f.T.FailNow()
	}
	return gaps[len(gaps)-1][1]
}

func TestSlowGatewayDoesNotFillDisksOfVoters(t *testing.T) {
	f := newPageFlood(t, 512, 600, "")
	slow := f.newGateway(fmt.Sprintf(pageFloodConfig, "", f.upstream))
	attach(f.bridge, slow, 3)
	limitRate(t, f.bridge, "port3", "16mbit", "256k")
	f.start()
	slow.Start()

	stopSampling := f.sampleMemory()
	defer stopSampling()
	stop := f.visit(4, "/page/1000000/%d")
	var disk int64
	start := time.Now()
	for time.Since(start) < time.Minute || f.urls.Load() < 1000 {
		time.Sleep(100 * time.Millisecond)
		disk = max(disk, f.diskMiB())
		if size := f.logMiB(); size >= 300 {
			t.Fatalf("a log has %d MiB after %d pages", size, f.urls.Load())
		}
	}
	stop()

	t.Logf("%d pages in %v: log of %d MiB, %d MiB of disk, %d MiB of memory",
		f.urls.Load(), time.Since(start).Round(time.Second), f.logMiB(), disk, stopSampling())
	f.expectUndisturbed()
}

func TestLordKeepsLeaseThroughUpgradeAfterLargeWrites(t *testing.T) {
	for _, tc := range []struct {
		name, cacheKeys, format string
		visitors, urls          int
	}{
		{"rejected keys", "", "/releases/" + strings.Repeat("k", 30_000) + "%d.zip", 8, 9500},
		{"small values", ",maxbytes=32M", "/page/2000/%d", 64, 140_000},
	} {
		t.Run(tc.name, func(t *testing.T) {
			f := newPageFlood(t, 256, 600, tc.cacheKeys)
			f.start()
			stop := f.visit(tc.visitors, tc.format)
			for range 10 {
				f.awaitURLs(tc.urls / 10)
			}
			stop()

			t.Logf("log of %d MiB; renewals paused for %s", f.logMiB(), f.upgradeLord())
			if size := f.logMiB(); size > 128 {
				t.Errorf("a log has %d MiB", size)
			}
		})
	}
}

func TestLordKeepsLeaseThroughUpgradesDuringPageFlood(t *testing.T) {
	f := newPageFlood(t, 256, 600, "")
	f.start()
	stopSampling := f.sampleMemory()
	defer stopSampling()
	start := time.Now()
	f.visit(4, "/page/60000/%d")
	f.awaitURLs(1500) // the cache is full

	var gaps []string
	for i := range 6 {
		f.awaitURLs(200 * i)
		gaps = append(gaps, f.upgradeLord())
	}
	t.Logf("%.0f pages per second: renewals paused for %s; log of %d MiB, %d MiB of disk, %d MiB of memory",
		float64(f.urls.Load())/time.Since(start).Seconds(), gaps, f.logMiB(), f.diskMiB(), stopSampling())
}

// The voters have the memory and the disk of the rule in sizing.md.
func TestLordWithLargeStateKeepsLeaseThroughUpgrade(t *testing.T) {
	state := int64(*stateMiB)
	pages := int(state << 20 / 60_000)
	f := newPageFlood(t, 2*state+128, 7*state+200, fmt.Sprintf(",maxbytes=%dM", state))
	f.gateway.Data = filepath.Join(f.Dir, "gateway")
	f.start()
	stopSampling := f.sampleMemory()
	defer stopSampling()

	// The upgrade comes when the log is at its longest, just before the next snapshot.
	stop := f.visit(4, "/page/60000/%d")
	lord := f.WaitLord()
	for snapshotBytes(lord) < (state<<20)*9/10 {
		f.awaitURLs(50)
	}
	for range 8 {
		f.awaitURLs(pages / 10)
	}
	stop()

	disk := f.diskMiB()
	evictDirectory(t, lord.Data)
	start := time.Now()
	snapshots := cacheSnapshots(lord)
	gap := f.upgradeLord()
	if slices.Equal(cacheSnapshots(lord), snapshots) {
		t.Error("the lord took no snapshot before the upgrade")
	}
	t.Logf("the upgrade took %.1f s, and renewals paused for %s; log of %d MiB, %d MiB of disk, %d MiB of memory",
		time.Since(start).Seconds(), gap, f.logMiB(), disk, stopSampling())
}

// cacheSnapshots returns the files of the complete snapshots of a node's cache group.
func cacheSnapshots(p *harness.Node) []string {
	files, _ := filepath.Glob(p.Data + "/cache/snapshots/*[0-9]/state.bin")
	return files
}

// snapshotBytes returns the size of the largest complete snapshot of a node's cache group.
func snapshotBytes(p *harness.Node) (largest int64) {
	for _, file := range cacheSnapshots(p) {
		if info, err := os.Stat(file); err == nil {
			largest = max(largest, info.Size())
		}
	}
	return largest
}

// evictDirectory drops the files below dir from the page cache, as far as no process has mapped their pages.
func evictDirectory(t *testing.T, dir string) {
	t.Helper()
	err := filepath.WalkDir(dir, func(path string, entry os.DirEntry, err error) error {
		if err != nil || !entry.Type().IsRegular() {
			return nil // the node may have deleted it
		}
		file, err := os.Open(path)
		if err != nil {
			return nil
		}
		defer file.Close()
		return unix.Fadvise(int(file.Fd()), 0, 0, unix.FADV_DONTNEED)
	})
	if err != nil {
		t.Fatal(err)
	}
}

func TestVisitorsThatStorePagesDoNotStarveLimit(t *testing.T) {
	f := newPageFlood(t, 512, 600, "")
	f.start()
	f.visit(64, "/page/1000000/%d")
	f.awaitURLs(100)

	var mu sync.Mutex
	statuses := map[int]int{}
	var clients sync.WaitGroup
	for range 4 {
		clients.Go(func() {
			for range 50 {
				status := f.get("/limited")
				mu.Lock()
				statuses[status]++
				mu.Unlock()
			}
		})
	}
	clients.Wait()

	if want := map[int]int{http.StatusOK: 200}; !maps.Equal(statuses, want) {
		t.Errorf("the statuses under the limit are %v, want %v", statuses, want)
	}
}
