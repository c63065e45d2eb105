// Package overload proves that floods and slow clients stay within the bounds on memory and descriptors, spare the lord,
// and that the documented capacity is served.
//
// It needs the tag integration, root for memory cgroups and namespaces, the packages of "make tools", and an idle machine.
package overload
