// Package deploy proves that what is shipped works: the Compose files, the packages, the systemd units and the commands of
// the guides.
//
// The quick tier only reads the files. The tag integration builds the packages, the tag compose needs root and Docker, and
// the tag vm needs root and QEMU.
package deploy
