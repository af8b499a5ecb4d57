"""One instance at full size, in an emulated guest with Debian's kernel.

The guest differs from a site in three ways. All parties share one core, so workers never run at the same time, and rates are lowered: at
most 200 connects or messages are under way, and `empty` closes 1000 clients a second. All packets cross loopback, with an MTU of 1500, no
delay, and one input queue whose kernel thread gets priority. The kernel boots without most of its hardening, and its table of connections
has the size for a host with 64 GiB.

Two instances run with the files of `tidegate init`, 16 workers each and transparent huge pages. The first gets all clients, and as many
`source_addresses` as keep two brokers within half of the local ports. The sysctls are Linux's defaults unless you pass --shipped-sysctls,
and the limits of open files are those of our systemd unit.

`loadgen fleet` plays the devices and three brokers. Each device has its own address, a will and no MQTT keep-alive, and comes back 1 to 3 s
after a close. The brokers share their sessions, and count a will when a session ends, or is taken over, without a DISCONNECT.

Each step names the devices that it will close, once each. It fails if any other close happens, a device stays out, a message is not
acknowledged, a process dies, or an instance logs another as lost. Each planned close has to publish its will, and with --holds none may.
Any other will is a fault. A quiet device does not notice a close whose reset was dropped, so each step also counts the kernel's established
sockets. The run ends early if the fleet does not recover from a step.

day                a storm, ten quiet minutes, a message to all, commands, a reload, an upgrade, `empty`, a killed broker, a stop. One
                   client in a hundred has TLS. The core carries about 400 TLS connects a second, so a higher --tls-percent needs
                   --rate 250 --stop-rate 250.
quiet-and-upgrade  also fails if the memory for each connection differs by over a tenth between a tenth of the fleet and all of it
firmware           1 MB for each of 1000 slow receivers, which may be closed with their wills. No result if the guest reaches `tcp_mem`.

HAProxy skips the commands, the reload and the upgrade.

On the host:     __main__ reads the options; guest packs the guest's files and runs QEMU
In the guest:    scenarios plays the steps on a stage, which has the fleet, the balancers and the kernel's counters
Without effects: plan derives the sizes; verdict judges a step

The scenarios run in the guest because its clock skips idle time: minutes would pass there while it waited for the host.
"""
