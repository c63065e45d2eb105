package statedigest

import "slices"

// Digest is the hash of a replica's state after it applied the log entry Index.
type Digest struct {
	Index uint64 `json:"index"`
	Sum   string `json:"sha256"` // hexadecimal
}

// latestCommon returns the two digests with the highest index that both lists contain. Lists are sorted by index.
func latestCommon(local, peer []Digest) (ours, theirs Digest, ok bool) {
	for _, ours := range slices.Backward(local) {
		if i := slices.IndexFunc(peer, func(d Digest) bool { return d.Index == ours.Index }); i >= 0 {
			return ours, peer[i], true
		}
	}
	return Digest{}, Digest{}, false
}

// majorityDigest returns the digest at index that a majority of all voters reported, or "" if there is none. A voter
// without a report counts toward the total, so an unreachable voter or another version never makes a majority smaller.
func majorityDigest(index uint64, voters []string, reports map[string][]Digest) string {
	votes := map[string]int{}
	for _, id := range voters {
		if i := slices.IndexFunc(reports[id], func(d Digest) bool { return d.Index == index }); i >= 0 {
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
		if sum := majorityDigest(d.Index, voters, reports); sum != "" {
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

		majority := majorityDigest(ours.Index, voters, reports)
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
