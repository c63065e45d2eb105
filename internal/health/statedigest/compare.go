package statedigest

import "slices"

// Digest is the hash of a replica's state after it applied the log entry Index.
type Digest struct {
	Index uint64 `json:"index"`
	Level uint8  `json:"format_level"` // of that entry
	Sum   string `json:"sha256"`       // hexadecimal
}

// isComparable reports whether d and other must be equal. The format level defines the state, whatever the nodes' versions.
func (d Digest) isComparable(other Digest) bool {
	return d.Index == other.Index && d.Level == other.Level
}

// latestCommon returns the comparable pair of digests with the highest index. Lists are sorted by index.
func latestCommon(local, peer []Digest) (ours, theirs Digest, ok bool) {
	for _, ours := range slices.Backward(local) {
		if i := slices.IndexFunc(peer, ours.isComparable); i >= 0 {
			return ours, peer[i], true
		}
	}
	return Digest{}, Digest{}, false
}

// majorityDigest returns the sum that a majority of all voters reported at the index and level of ours, or "" if there is none.
// A voter without a report counts toward the total, so an unreachable voter or another level never makes a majority smaller.
func majorityDigest(ours Digest, voters []string, reports map[string][]Digest) string {
	votes := map[string]int{}
	for _, id := range voters {
		if i := slices.IndexFunc(reports[id], ours.isComparable); i >= 0 {
			sum := reports[id][i].Sum
			votes[sum]++
			if votes[sum] > len(voters)/2 {
				return sum
			}
		}
	}
	return ""
}

// outvoted reports whether a majority of the voters agrees on a digest other than that of the node self. The latest
// index at which there is a majority decides.
func outvoted(self string, voters []string, reports map[string][]Digest) (index uint64, ok bool) {
	for _, d := range slices.Backward(reports[self]) {
		if sum := majorityDigest(d, voters, reports); sum != "" {
			return d.Index, sum != d.Sum
		}
	}
	return 0, false
}

// Difference says that the state of a node differs from that of another node.
type Difference struct {
	Group       string
	Node, Other string // node IDs
	Index       uint64
	Outvoted    bool // a majority of the voters agrees on a digest other than that of Node
}

// differences compares the digests of the node self with those of each member. Node is the peer if the majority agrees
// with self, and otherwise self.
func differences(group, self string, voters, members []string, reports map[string][]Digest) (found []Difference) {
	for _, id := range members {
		ours, theirs, ok := latestCommon(reports[self], reports[id])
		if !ok || ours.Sum == theirs.Sum {
			continue
		}

		majority := majorityDigest(ours, voters, reports)
		d := Difference{Group: group, Node: self, Other: id, Index: ours.Index, Outvoted: majority != ""}
		if majority == ours.Sum {
			d.Node = id
			d.Other = self
		}

		if !slices.ContainsFunc(found, func(f Difference) bool { return f.Node == d.Node }) {
			found = append(found, d)
		}
	}
	return found
}
