package proc

import (
	"bytes"
	"os"
	"strconv"
	"time"
)

// clockTick is the unit of times in /proc: 100 a second on every machine that Go runs on.
const clockTick = 10 * time.Millisecond

// Usage is the memory in bytes, and the time on processors, that a program and all below it take; 0 for one that is gone. Of
// what has ended the time is in it as far as its parent has waited for it.
func Usage(pid int) (resident int64, cpu time.Duration) {
	if pid <= 0 {
		return 0, 0
	}
	resident, cpu = processUsage(pid)
	for _, p := range Descendants(pid) {
		r, c := processUsage(p.PID)
		resident, cpu = resident+r, cpu+c
	}
	return resident, cpu
}

func processUsage(pid int) (resident int64, cpu time.Duration) {
	dir := "/proc/" + strconv.Itoa(pid)
	statm, _ := os.ReadFile(dir + "/statm") // empty when it is gone
	if pages := bytes.Fields(statm); len(pages) > 1 {
		n, _ := strconv.ParseInt(string(pages[1]), 10, 64)
		resident = n * int64(os.Getpagesize())
	}
	stat, _ := os.ReadFile(dir + "/stat")
	const first, last = 11, 14 // behind the name: its own time and that of its children, in user and in kernel mode
	if times := bytes.Fields(stat[bytes.LastIndexByte(stat, ')')+1:]); len(times) > last {
		for _, t := range times[first : last+1] {
			n, _ := strconv.ParseInt(string(t), 10, 64)
			cpu += time.Duration(n) * clockTick
		}
	}
	return resident, cpu
}
