package headroom

import (
	"encoding/json"
	"errors"
	"io"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// launcherName is argv[0] of the launcher: this binary again, which gives up the node's protection and executes a program.
	// Its arguments are the descriptor for an error number, and the program's credential in JSON, directory, path and argv.
	launcherName = "cohort-launch"

	// envPrefix hides the program's variables, such as LD_PRELOAD, from the launcher, which may have more privileges.
	envPrefix = "COHORT_LAUNCH_"

	// reportTimeout limits the wait for the exec, because the program's user can stop the launcher.
	reportTimeout = 5 * time.Second
)

// init runs the launcher instead of main, so that it also works in a program that embeds a node.
func init() {
	if len(os.Args) < 6 || os.Args[0] != launcherName {
		return
	}

	report, _ := strconv.Atoi(os.Args[1])
	syscall.CloseOnExec(report)

	err := execProgram(report, os.Args[2], os.Args[3], os.Args[4], os.Args[5:])
	errno, _ := errors.AsType[syscall.Errno](err)
	_, _ = syscall.Write(report, []byte{byte(errno)}) // the node may have exited
	os.Exit(127)
}

// execProgram replaces the launcher with the program. It returns only on an error. lastFD is the highest descriptor that the
// node has passed on purpose.
func execProgram(lastFD int, credential, dir, path string, argv []string) error {
	SetScore(ProgramScore(Score()))

	var user *syscall.Credential
	if json.Unmarshal([]byte(credential), &user) != nil {
		return syscall.EINVAL
	}
	if user != nil {
		if err := closeOnExecAbove(lastFD); err != nil {
			return err
		}
		if err := become(user); err != nil {
			return err
		}
	}
	if dir != "" {
		if err := syscall.Chdir(dir); err != nil {
			return err
		}
	}

	var env []string
	for _, v := range os.Environ() {
		if v, isForProgram := strings.CutPrefix(v, envPrefix); isForProgram {
			env = append(env, v)
		}
	}

	ReserveTasks()
	return syscall.Exec(path, argv, env)
}

// closeOnExecAbove keeps the descriptors above lastFD from the program. The node has inherited them from its own parent.
func closeOnExecAbove(lastFD int) error {
	entries, err := os.ReadDir("/proc/self/fd")
	if err != nil {
		return err
	}

	for _, e := range entries {
		if fd, err := strconv.Atoi(e.Name()); err == nil && fd > lastFD {
			syscall.CloseOnExec(fd)
		}
	}
	return nil
}

// become changes the user and the groups of this process, and keeps a program that this thread executes from inheriting the
// capabilities for that.
func become(user *syscall.Credential) error {
	groups := make([]int, len(user.Groups))
	for i, id := range user.Groups {
		groups[i] = int(id)
	}

	if err := syscall.Setgroups(groups); err != nil {
		return err
	}
	if err := syscall.Setgid(int(user.Gid)); err != nil {
		return err
	}
	if err := syscall.Setuid(int(user.Uid)); err != nil {
		return err
	}

	header := unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}
	var sets [2]unix.CapUserData
	if err := unix.Capget(&header, &sets[0]); err != nil {
		return err
	}
	sets[0].Inheritable = 0 // the kernel then empties the ambient set
	sets[1].Inheritable = 0
	return unix.Capset(&header, &sets[0])
}

// Start is like cmd.Start. If this process is protected from the OOM killer, the program starts without that protection, and
// with the limit of [ReserveTasks].
//
// Go runs no code between fork and exec, and a program could fork before its parent has changed its score. The program is
// therefore executed by the launcher.
//
// The launcher also applies cmd.SysProcAttr.Credential. Go would do so in the child of vfork. The new user could stop that
// child, which blocks a thread of this process, and all others at the next garbage collection.
func Start(cmd *exec.Cmd) error {
	needsLauncher := isProtected() || credentialOf(cmd.SysProcAttr) != nil
	if !needsLauncher || cmd.Err != nil {
		return cmd.Start()
	}
	return launch(cmd)
}

// Launch is like Start, but always uses the launcher.
func Launch(cmd *exec.Cmd) error {
	if cmd.Err != nil {
		return cmd.Err
	}
	return launch(cmd)
}

func credentialOf(attr *syscall.SysProcAttr) *syscall.Credential {
	if attr == nil {
		return nil
	}
	return attr.Credential
}

// launch starts cmd through the launcher, and waits until the program is executed or reportTimeout has passed.
func launch(cmd *exec.Cmd) error {
	report, reportEnd, err := os.Pipe()
	if err != nil {
		return err
	}
	defer report.Close()

	path := cmd.Path
	insertLauncher(cmd, reportEnd)
	err = cmd.Start()
	reportEnd.Close()
	if err != nil {
		return err
	}

	_ = report.SetReadDeadline(time.Now().Add(reportTimeout)) // pipes support deadlines
	errno, _ := io.ReadAll(report)                            // a successful exec closes the pipe
	if len(errno) == 0 {
		return nil
	}

	_ = cmd.Process.Kill() // it may have been stopped before its exit
	_ = cmd.Wait()         // the error number says more than the exit code
	return &os.PathError{Op: "fork/exec", Path: path, Err: syscall.Errno(errno[0])}
}

// insertLauncher changes cmd so that it starts the launcher, which writes an error number to report.
func insertLauncher(cmd *exec.Cmd, report *os.File) {
	env := os.Environ() // a program that embeds a node may need it to start
	for _, v := range cmd.Environ() {
		env = append(env, envPrefix+v)
	}
	cmd.Env = env

	user := credentialOf(cmd.SysProcAttr)
	if user != nil {
		cmd.SysProcAttr.Credential = nil
		cmd.SysProcAttr.AmbientCaps = []uintptr{unix.CAP_SETUID, unix.CAP_SETGID}
	}

	credential, _ := json.Marshal(user) // numbers always encode
	reportFD := strconv.Itoa(3 + len(cmd.ExtraFiles))
	cmd.Args = slices.Concat([]string{launcherName, reportFD, string(credential), cmd.Dir, cmd.Path}, cmd.Args)
	cmd.ExtraFiles = append(slices.Clip(cmd.ExtraFiles), report)
	cmd.Path = "/proc/self/exe"
	cmd.Dir = ""
}
