package cache

import "hash/maphash"

// hashIndex maps keys to item IDs. It uses 8 bytes per slot (the ID and half of the hash), where a Go map would need 50
// per key. It is sharded so that growing rehashes only a small part at a time. The seed differs between nodes, and no
// observable behavior depends on it.
type hashIndex struct {
	seed   maphash.Seed
	shards [1 << shardBits]indexShard
}

const shardBits = 6

// indexShard is a hash table with linear probing. The low 32 bits of a slot are the item ID, and the high 32 bits are
// part of the key's hash.
type indexShard struct {
	slots []uint64 // the length is a power of two; at most three quarters are used
	used  int
}

func newHashIndex(hint int) hashIndex {
	index := hashIndex{seed: maphash.MakeSeed()}
	if each := hint >> shardBits; each > 0 {
		n := 8
		for n*3/4 <= each+each/8 {
			n *= 2
		}
		for i := range index.shards {
			index.shards[i].slots = make([]uint64, n)
		}
	}
	return index
}

func (hi *hashIndex) hash(key []byte) uint64       { return maphash.Bytes(hi.seed, key) }
func (hi *hashIndex) hashString(key string) uint64 { return maphash.String(hi.seed, key) }
func (hi *hashIndex) shard(h uint64) *indexShard   { return &hi.shards[h>>(64-shardBits)] }

// find returns the item ID for key, or 0.
func (hi *hashIndex) find(s *itemSlab, h uint64, key []byte) uint32 {
	sh := hi.shard(h)
	if sh.used == 0 {
		return 0
	}

	mask := uint32(len(sh.slots) - 1)
	for i := uint32(h) & mask; ; i = (i + 1) & mask {
		slot := sh.slots[i]
		if slot == 0 {
			return 0
		}
		if uint32(slot>>32) == uint32(h) {
			if id := uint32(slot); s.at(id).key() == string(key) {
				return id
			}
		}
	}
}

// put adds a key, which must not be present.
func (hi *hashIndex) put(h uint64, id uint32) {
	sh := hi.shard(h)
	if (sh.used+1)*4 > len(sh.slots)*3 {
		sh.grow()
	}
	sh.insert(h<<32 | uint64(id))
	sh.used++
}

func (sh *indexShard) insert(slot uint64) {
	mask := uint32(len(sh.slots) - 1)
	i := uint32(slot>>32) & mask
	for sh.slots[i] != 0 {
		i = (i + 1) & mask
	}
	sh.slots[i] = slot
}

func (sh *indexShard) grow() {
	old := sh.slots
	sh.slots = make([]uint64, max(8, 2*len(old)))
	for _, slot := range old {
		if slot != 0 {
			sh.insert(slot)
		}
	}
}

// remove deletes a key, which must be present, and shifts later slots of the probe sequence back to close the gap.
func (hi *hashIndex) remove(h uint64, id uint32) {
	sh := hi.shard(h)
	mask := uint32(len(sh.slots) - 1)
	gap := uint32(h) & mask
	for uint32(sh.slots[gap]) != id {
		gap = (gap + 1) & mask
	}

	for i := (gap + 1) & mask; sh.slots[i] != 0; i = (i + 1) & mask {
		home := uint32(sh.slots[i]>>32) & mask
		if (i-home)&mask >= (i-gap)&mask {
			sh.slots[gap] = sh.slots[i]
			gap = i
		}
	}
	sh.slots[gap] = 0
	sh.used--
}
