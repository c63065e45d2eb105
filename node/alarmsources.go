package node

import (
	"context"
	"sync"

	"github.com/cohortd/cohort/internal/alarm"
)

// takeAlarmFiles keeps the files of alarm-fd for this node, and for the program that follows. A node that lives does not end
// for one that is lost.
func (n *Node) takeAlarmFiles() error {
	for _, f := range n.cfg.Alarm.Files {
		if err := n.takeAlarmFile(f); err != nil {
			return err
		}
	}
	return nil
}

func (n *Node) takeAlarmFile(f alarm.File) error {
	if !n.resumed.HasAlarmFile(f.FD) {
		err := f.Check()
		switch {
		case err != nil && n.resumed == nil:
			return err
		case err != nil:
			n.log.Error("an alarm hears of nothing", "alarm", f.Alarm, "err", err)
			return nil
		}
	}
	f.Take()
	n.alarmFiles = append(n.alarmFiles, f)
	return nil
}

// heedFiles raises the alarms of alarm-fd.
func (n *Node) heedFiles(ctx context.Context, ready func()) error {
	var wg sync.WaitGroup
	for _, f := range n.alarmFiles {
		wg.Go(func() {
			if err := n.alarms.Wait(ctx, f); err != nil {
				n.log.Warn("an alarm hears of nothing more", "alarm", f.Alarm, "file", f.FD, "err", err)
			}
		})
	}
	ready()
	wg.Wait()
	<-ctx.Done()
	return nil
}
