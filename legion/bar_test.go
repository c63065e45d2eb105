package legion

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

func TestBarFollowsRoles(t *testing.T) {
	member := func(role Verdict) Member { return Member{Valor: 1, Health: Health{HasRoleCheck: true, Role: role}} }
	primary := member(Passed)
	replica := member(Failed)

	type period struct {
		seconds    int
		self, lord Member
		changing   bool
	}
	conflict := period{30, primary, primary, false}

	for name, c := range map[string]struct {
		periods []period
		barred  bool
	}{
		"conflict":                  {[]period{conflict}, true},
		"switchover":                {[]period{{29, primary, primary, false}, {60, primary, replica, false}}, false},
		"repeated switchover":       {[]period{{29, primary, primary, false}, {1, replica, primary, false}, {29, primary, primary, false}}, false},
		"lost announcements":        {[]period{{20, primary, primary, false}, {5, primary, Member{}, false}, {10, primary, primary, false}}, true},
		"no lord":                   {[]period{{60, primary, Member{}, false}}, false},
		"lord without a role check": {[]period{{60, primary, Member{Valor: 1}, false}}, false},
		"lord is losing the role":   {[]period{{60, primary, member(Undecided), false}}, false},
		"member is losing the role": {[]period{{60, primary, primary, true}}, false},
		"arbiter":                   {[]period{{60, Member{Health: primary.Health}, primary, false}}, false},
		"lord has gone":             {[]period{conflict, {600, primary, Member{}, false}}, true},
		"demoted":                   {[]period{conflict, {30, replica, Member{}, false}}, false},
		"demoted briefly":           {[]period{conflict, {29, replica, primary, false}}, true},
		"one probe passes":          {[]period{conflict, {29, replica, primary, false}, {1, replica, primary, true}, {29, replica, primary, false}}, true},
		"undecided":                 {[]period{conflict, {60, member(Undecided), primary, false}}, true},
		"role check was removed":    {[]period{conflict, {1, Member{Valor: 1}, primary, false}}, false},
	} {
		var b Bar
		for _, p := range c.periods {
			for range p.seconds {
				b = b.next(time.Second, p.self, p.lord, p.changing)
			}
		}
		if b.applies() != c.barred {
			t.Errorf("%s: bar = %+v, want barred = %t", name, b, c.barred)
		}
	}

	if b := (Bar{Barred: true, WaivedFor: time.Minute}).next(time.Hour, replica, primary, false); !b.applies() {
		t.Errorf("bar after a pause of the process = %+v, want it to apply", b)
	}
}

// Earlier versions know only flagStuck.
func TestBarredMemberIsAnnouncedAsStuck(t *testing.T) {
	a, _ := decodeAnnouncement(announcement{flags: flagsOf(Member{Barred: true})}.encode())
	if m := a.toMember(nodeA, 1); a.flags != 1<<15|flagStuck || !m.Barred || m.Stuck {
		t.Errorf("flags = %#x and member = %+v, want the stuck flag and a member that is only barred", a.flags, m)
	}
}

// restartWith replaces the binary of n in place. change can alter the new one's dependencies, including the handoff.
func (n *testNode) restartWith(change func(*Deps)) {
	n.legion.PrepareHandoff()
	n.cancel()
	<-n.done
	from := n.legion.Handoff()
	n.startBinary(func(d *Deps) {
		d.Resume = from
		change(d)
	})
}

// addPrimaries adds a lord with the role, and then a second member with the role.
func (c *testCluster) addPrimaries() (primary, stale *testNode) {
	primary = c.add(nodeA, 10)
	primary.setHealth(Health{HasRoleCheck: true})
	c.wantLord(primary, 3*time.Second)

	stale = c.add(nodeB, 5)
	stale.setHealth(Health{HasRoleCheck: true})
	time.Sleep(2 * time.Second)
	return primary, stale
}

func TestUpgradeBarsMemberWhoseConflictWasReported(t *testing.T) {
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		primary, stale := w.addPrimaries()
		stale.restartWith(func(d *Deps) {
			d.Resume.Bar = nil
			d.RoleProbes = func() RoleProbes { return RoleProbes{PassedFor: time.Minute} }
		})

		time.Sleep(time.Second)
		primary.legion.Drain(true)
		w.wantNoLord(10*time.Second, stale)
	})
}

func TestBarIsSavedOnceDiskWorksAgain(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "missing")
	bubble(t, func(t *testing.T) {
		w := newTestCluster(t)
		primary, stale := w.addPrimaries()
		stale.restartWith(func(d *Deps) { d.DataDir = dir })
		time.Sleep(RoleConflictAfter)

		primary.legion.Drain(true)
		w.wantNoLord(5*time.Second, stale)

		if err := os.Mkdir(dir, 0o700); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * barSaveRetry)
		if f, err := openBarFile(dir, "blue"); err != nil || !f.exists {
			t.Errorf("file = %+v, %v; want it to exist", f, err)
		}
	})
}
