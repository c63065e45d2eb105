package headroom

import (
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"syscall"
)

// launcherName is argv[0] of the launcher: this binary again, which gives up the node's protection and executes a program.
// Its arguments are the descriptor for an error number, the program's path, and the program's argv.
const launcherName = "cohort-launch"

// init runs the launcher instead of main, so that it also works in a program that embeds a node.
func init() {
	if len(os.Args) < 4 || os.Args[0] != launcherName {
		return
	}

	report, _ := strconv.Atoi(os.Args[1])
	syscall.CloseOnExec(report)
	SetScore(programScore)
	ReserveTasks()

	errno, _ := syscall.Exec(os.Args[2], os.Args[3:], os.Environ()).(syscall.Errno)
	_, _ = syscall.Write(report, []byte{byte(errno)}) // the node may have exited
	os.Exit(127)
}

// Start is like cmd.Start. If this process is protected from the OOM killer, the program starts without that protection, and
// with the limit of [ReserveTasks].
//
// Go runs no code between fork and exec, and a program could fork before its parent has changed its score. The program is
// therefore executed by the launcher.
func Start(cmd *exec.Cmd) error {
	if !isProtected() || cmd.Err != nil {
		return cmd.Start()
	}
	return launch(cmd)
}

// launch starts cmd through the launcher, and waits until the program is executed.
func launch(cmd *exec.Cmd) error {
	report, reportEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer report.Close()

	path := cmd.Path
	cmd.Path = "/proc/self/exe"
	cmd.Args = slices.Concat([]string{launcherName, strconv.Itoa(3 + len(cmd.ExtraFiles)), path}, cmd.Args)
	cmd.ExtraFiles = append(slices.Clip(cmd.ExtraFiles), reportEnd)
	err = cmd.Start()
	reportEnd.Close()
	if err != nil {
		return err
	}

	errno, _ := io.ReadAll(report) // a successful exec closes the pipe
	if len(errno) == 0 {
		return nil
	}

	_ = cmd.Wait() // the error number says more than the exit code
	return &os.PathError{Op: "fork/exec", Path: path, Err: syscall.Errno(errno[0])}
}
