package proc

import (
	"encoding/json"
	"os"
	"slices"

	"golang.org/x/sys/unix"
)

// Family tracks the processes of a daemon that no guardian started. They carry no tag, and their orphans are reparented
// to init, so they are remembered individually. The zero value is empty.
type Family struct {
	members []Process
	session int // the session that the daemon created, or 0
}

// Add adds the main process of the daemon and its descendants.
func (f *Family) Add(p Process) {
	f.add(p)
	if p.Session == p.PID { // any other session may also contain the operator's processes
		f.session = p.Session
	}
	f.Refresh()
}

func (f *Family) add(p Process) {
	if !p.IsZombie() && !f.Contains(p) {
		f.members = append(f.members, p)
	}
}

// Contains reports whether p is a known member.
func (f *Family) Contains(p Process) bool {
	return slices.ContainsFunc(f.members, func(m Process) bool { return m.PID == p.PID && m.StartTime == p.StartTime })
}

// IsEmpty reports whether no member was alive at the last Refresh.
func (f *Family) IsEmpty() bool { return len(f.members) == 0 }

// Refresh forgets the members that have exited and adds new descendants. If a member has exited, it also searches the
// daemon's session for orphans.
func (f *Family) Refresh() {
	before := len(f.members)
	f.members = slices.DeleteFunc(f.members, func(p Process) bool { return !IsAlive(p.PID, p.StartTime) })
	if len(f.members) < before && f.session != 0 {
		f.addSession()
	}

	for _, m := range slices.Clone(f.members) {
		for _, p := range Descendants(m.PID) {
			f.add(p)
		}
	}

	if f.IsEmpty() {
		f.session = 0
	}
}

func (f *Family) addSession() {
	if leader, err := Stat(f.session); err == nil && !leader.IsZombie() && !f.Contains(leader) {
		f.session = 0 // the ID was reused
		return
	}
	all, _ := List() // the descendants are still tracked
	for _, p := range all {
		if p.Session == f.session {
			f.add(p)
		}
	}
}

// Live refreshes the family and returns its members. It omits a member that may not be signaled, for which the caller
// would wait forever.
func (f *Family) Live() []Process {
	f.Refresh()
	return slices.DeleteFunc(slices.Clone(f.members), func(p Process) bool { return p.Signal(0) == unix.EPERM })
}

// Signal sends sig to the members that Live returns, and returns their number. Signal 0 only counts them.
func (f *Family) Signal(sig unix.Signal) int {
	live := f.Live()
	for _, p := range live {
		p.Signal(sig) // the process may have exited
	}
	return len(live)
}

// adoptedFile is the on-disk list of the running processes that a guardian has adopted. The node reads it to kill them
// if the guardian dies.
type adoptedFile struct {
	Version   int              `json:"version"`
	Processes []adoptedProcess `json:"processes"`
}

type adoptedProcess struct {
	PID       int    `json:"pid"`
	StartTime uint64 `json:"start_time"`
}

const adoptedFileVersion = 1

// AdoptedPath returns the path of the list of adopted processes that belongs to a guardian's state file, or "" if there
// is no state file.
func AdoptedPath(stateFile string) string {
	if stateFile == "" {
		return ""
	}
	return stateFile + ".adopted"
}

// RecordAdopted adds p to the list at path. The file is not synced, because no process survives a power failure.
func RecordAdopted(path string, p Process) error {
	if path == "" {
		return nil
	}
	list := adoptedFile{Version: adoptedFileVersion, Processes: append(readAdopted(path), adoptedProcess{p.PID, p.StartTime})}
	b, err := json.Marshal(list)
	if err == nil {
		err = os.WriteFile(path+".new", b, 0o600)
	}
	if err != nil {
		return err
	}
	return os.Rename(path+".new", path)
}

// readAdopted returns the processes in the list at path that are still running.
func readAdopted(path string) []adoptedProcess {
	var list adoptedFile
	if b, err := os.ReadFile(path); err != nil || json.Unmarshal(b, &list) != nil || list.Version != adoptedFileVersion {
		return nil
	}
	return slices.DeleteFunc(list.Processes, func(p adoptedProcess) bool { return !IsAlive(p.PID, p.StartTime) })
}
