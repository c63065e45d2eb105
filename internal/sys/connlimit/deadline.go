package connlimit

import "time"

// maxExtension limits the total extension of one Deadline, so that a flood cannot keep its connections indefinitely.
const maxExtension = time.Minute

// Deadline is a deadline for a client that excludes the time in which the node made it wait for turns.
type Deadline struct {
	At       time.Time // zero means none
	extended time.Duration
}

// Extend adds a wait that has just ended, and reports whether At has changed. A deadline that expired before the wait stays expired.
func (d *Deadline) Extend(waited time.Duration) bool {
	began := time.Now().Add(-waited)
	if !d.At.After(began) {
		return false
	}

	extension := min(waited, maxExtension-d.extended)
	d.extended += extension
	d.At = d.At.Add(extension)
	return extension > 0
}
