# SPDX-License-Identifier: GPL-3.0-or-later
"""The core: everything that one node decides, without any I/O.

To run a node, create `node.Node` from a `state.NodeConfig` and a record engine (`ports.RecordEngine`). Call
`Node.step(now_s, input)` for each thing that happens, first of all `inputs.Started`. Each call returns a list
of `effects`. The caller has to execute them:

- All of them, in the order of the list, before the next step. If an effect causes an input at once, such as a
  link that breaks while it is written to, that input has to wait.
- Without blocking. Effects with a result are answered by an input, which their docstrings name. This input
  has to come, if only with an error, because a procedure in the core waits for it.
- Disk before network. When an input says data is stored (`StoreQuorumConfig`, `StartJob`), the node tells
  other nodes so. Deliver that input only when the data is safely on disk.

`now_s` is in seconds, from a clock that never goes back. If nothing else happens, call `step` with
`TimeElapsed` at `Node.deadline_s`, which may change with each step. If `step` raises an exception, the node
cannot continue: restart the process.

`ctdbpy.daemon.pump` does all this on a real host, `ctdbpy.sim.machine.node` in the simulator.
"""
