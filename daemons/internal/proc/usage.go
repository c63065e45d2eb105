package proc

import (
	"bytes"
	"os"
	"strconv"
	"time"
)

// clockTick is the unit of CPU times in /proc. USER_HZ is 100 on every Linux platform that Go supports.
const clockTick = 10 * time.Millisecond

// Usage returns the resident memory in bytes and the CPU time of a process and its descendants, or zeros if the process
// does not exist. CPU time includes exited descendants that their parents have waited for.
func Usage(pid int) (resident int64, cpu time.Duration) {
	if pid <= 0 {
		return 0, 0
	}
	resident, cpu = processUsage(pid)
	for _, p := range Descendants(pid) {
		r, c := processUsage(p.PID)
		resident += r
		cpu += c
	}
	return resident, cpu
}

func processUsage(pid int) (resident int64, cpu time.Duration) {
	dir := "/proc/" + strconv.Itoa(pid)
	statm, _ := os.ReadFile(dir + "/statm") // empty if the process has exited
	if pages := bytes.Fields(statm); len(pages) > 1 {
		n, _ := strconv.ParseInt(string(pages[1]), 10, 64)
		resident = n * int64(os.Getpagesize())
	}

	stat, _ := os.ReadFile(dir + "/stat")
	const first, last = 11, 14 // utime, stime, cutime and cstime, counted from the field after the command name
	if times := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:]); len(times) > last {
		for _, t := range times[first : last+1] {
			n, _ := strconv.ParseInt(string(t), 10, 64)
			cpu += time.Duration(n) * clockTick
		}
	}
	return resident, cpu
}
