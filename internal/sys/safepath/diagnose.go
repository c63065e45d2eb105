package safepath

import "slices"

// CheckSocket returns the error with which [Dial] would now refuse path in a process of the user uid. It does not connect.
// The result is exact only if the caller is root or that user.
func CheckSocket(path string, uid uint32) error {
	r, err := resolve(path, true)
	if err != nil {
		return err
	}
	defer r.close()

	if r.file == nil {
		return nil
	}

	// The rules treat the user of the process like root.
	if r.file.stat.Uid == uid {
		r.file.stat.Uid = 0
	}
	for i := range r.links {
		if r.links[i].owner == uid {
			r.links[i].owner = 0
		}
	}
	return r.checkSocket()
}

// IsForeign reports whether path contains a foreign link, even a broken one, or leads to another user's file.
func IsForeign(path string) bool {
	dir, err := openStart(path)
	if err != nil {
		return false
	}
	r := &resolution{dir: dir}
	defer r.close()

	_ = r.walk(split(path), true) // r has the links that precede a failure
	if r.file != nil && isForeign(r.file.stat.Uid) {
		return true
	}
	return slices.ContainsFunc(r.links, func(l link) bool { return isForeign(l.owner) })
}
