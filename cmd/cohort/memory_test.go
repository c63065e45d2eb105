package main

import (
	"bytes"
	"os"
	"runtime"
	"testing"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestBallastInReusedMemoryIsNotResident(t *testing.T) {
	runtime.KeepAlive(bytes.Repeat([]byte{1}, 2*ballastSize))
	runtime.GC()

	pages := wholePages(gcBallast())

	states := make([]byte, len(pages)/os.Getpagesize())
	_, _, errno := unix.Syscall(unix.SYS_MINCORE,
		uintptr(unsafe.Pointer(&pages[0])), uintptr(len(pages)), uintptr(unsafe.Pointer(&states[0])))
	if errno != 0 {
		t.Fatal(errno)
	}

	// The kernel can merge either end of the ballast into a huge page.
	if resident := bytes.Count(states, []byte{1}); resident > len(states)/4 {
		t.Errorf("%d of the ballast's %d pages are resident", resident, len(states))
	}
}

func TestMemoryIsReleasedOnlyWhileIdle(t *testing.T) {
	const mib = 1 << 20
	var policy releasePolicy
	var total uint64
	const held = int(holdAfterLoad/idleCheckInterval) - 1

	for _, step := range []struct {
		name            string
		checks          int
		allocated, live uint64 // since the previous check; without the ballast
		want            bool
	}{
		{"startup", 1, 100 * mib, 4 * mib, false},
		{"idle after startup", 1, mib, 4 * mib, true},
		{"little garbage", 1, mib, 4 * mib, false},
		{"enough garbage", 1, mib, 4 * mib, true},
		{"load", 1, 500 * mib, 200 * mib, false},
		{"pause in the load", held, mib, 200 * mib, false},
		{"light load", 1, 5 * mib, 200 * mib, false},
		{"second pause", held, mib, 200 * mib, false},
		{"idle after load", 1, mib, 200 * mib, true},
		{"idle with a large heap", 1, 3 * mib, 200 * mib, false},
	} {
		for i := range step.checks {
			total += step.allocated
			if got := policy.due(total, step.live+ballastSize); got != step.want {
				t.Errorf("%s, check %d: due = %v, want %v", step.name, i, got, step.want)
			}
		}
	}
}

func TestBallastDoesNotAddToTheGarbageOfALargeHeap(t *testing.T) {
	const mib = 1 << 20
	for live, want := range map[uint64]uint64{4: 36, 32: 64, 48: 64, 96: 64, 608: 576} { // in MiB, without the ballast
		total := live*mib + ballastSize
		if garbage := total * uint64(gcPercent(total)) / 100; garbage > want*mib || garbage < want*mib*98/100 {
			t.Errorf("a live heap of %d MiB allows %d MiB of garbage, want %d", live, garbage/mib, want)
		}
	}
}
