package lord

const (
	// secondShift leaves room for 2^22 grants for each second of wall-clock time.
	secondShift = 22
	// maxSeconds limits the effect of a clock that is far ahead. It is in the year 2083, and leaves room for 2^28 more
	// eras below 2^53, the largest range of integers that a float64 represents exactly.
	maxSeconds = 1<<31 - 1<<28
)

// epochBound returns a bound on the epochs of all eras so far. maxEpoch is the highest epoch in the surviving
// state. seconds and backupAge are as for NewEraFromBackup.
//
// The bound must also cover the grants that the state has lost:
//   - In the same era, they were at most 2^22 above maxEpoch, or derived from a log index, which the next era exceeds.
//   - In later eras, they were derived from an earlier reading of the clock.
//   - If maxEpoch is ahead of the clock, earlier restores of the same backup added a lower backupAge to it.
func epochBound(maxEpoch, seconds, backupAge uint64) uint64 {
	byClock := max(min(seconds, maxSeconds)<<secondShift, maxEpoch+(min(backupAge, maxSeconds)+1)<<secondShift)
	return max(min(byClock, maxSeconds<<secondShift), maxEpoch+1<<secondShift)
}

// GrantedInEra reports whether the latest grant of the lease was made in the current era. A new era revokes all leases,
// so only a later grant can move RenewIndex beyond its start.
func (s State) GrantedInEra() bool { return s.RenewIndex > s.EraIndex }
