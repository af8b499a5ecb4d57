"""One instance at full size, in an emulated guest with Debian's kernel. docs/contributors/testing.md has the method.

On the host:     __main__ reads the options; guest packs the guest's files and runs QEMU
In the guest:    scenarios plays the steps on a stage, which has the fleet, the balancers and the kernel's counters
Without effects: plan derives the sizes; verdict judges a step

The scenarios run in the guest because its clock skips idle time: minutes would pass there while it waited for the host.
"""
