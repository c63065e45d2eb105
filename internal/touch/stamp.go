package touch

import (
	"os"
	"strings"
	"syscall"
)

// Event is what has become of a file; more than one of them is a choice.
type Event uint8

// The three events. A file that was exchanged for another is modified.
const (
	Created Event = 1 << iota
	Modified
	Removed
)

// Events are the names of all, in the order of their bits.
var eventNames = [...]string{"create", "modify", "remove"}

// String is the names of all that are chosen.
func (e Event) String() string {
	var names []string
	for i, name := range eventNames {
		if e&(1<<i) != 0 {
			names = append(names, name)
		}
	}
	return strings.Join(names, ",")
}

// ParseEvent reads one name; 0 if it is none.
func ParseEvent(name string) Event {
	for i, n := range eventNames {
		if n == name {
			return 1 << i
		}
	}
	return 0
}

// Stamp is what tells a file from what it was before. The zero one is of no file.
type Stamp struct {
	Inode uint64 `json:"Inode,omitempty"`
	Size  int64  `json:"Size,omitempty"`
	Time  int64  `json:"Time,omitempty"` // of its last change of content, in nanoseconds
}

// stampOf looks at a file. One that cannot be looked at is not there.
func stampOf(path string) Stamp {
	info, err := os.Stat(path)
	if err != nil {
		return Stamp{}
	}
	s := Stamp{Size: info.Size(), Time: info.ModTime().UnixNano()}
	if sys, ok := info.Sys().(*syscall.Stat_t); ok {
		s.Inode = sys.Ino
	}
	return s
}

// change is the event that lies between two looks; 0 if there was none.
func change(before, after Stamp) Event {
	switch {
	case before == after:
		return 0
	case before == Stamp{}:
		return Created
	case after == Stamp{}:
		return Removed
	}
	return Modified
}
