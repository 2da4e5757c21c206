import assert from 'node:assert/strict';
import {
  appendFileSync,
  closeSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readFileSync,
  rmSync,
  writeFileSync,
} from 'node:fs';
import { tmpdir } from 'node:os';
import path from 'node:path';
import { readNcclSettings, readNodeId, readRdmaHost, socketHosts, socketInterface } from './host.ts';
import { logVariables, NcclLog, type NcclSettings, userLogWriter } from './nccl-log.ts';

describe("a rank's fabric", () => {
  let root: string;
  beforeEach(() => void (root = mkdtempSync(path.join(tmpdir(), 'hayate-fabric-'))));
  afterEach(() => rmSync(root, { recursive: true }));

  function create(files: Record<string, string>): void {
    for (const [name, text] of Object.entries(files)) {
      mkdirSync(path.dirname(path.join(root, name)), { recursive: true });
      writeFileSync(path.join(root, name), text);
    }
  }

  const using = 'w0:41:77 [0] NCCL INFO Using network Socket';
  const channel = 'w0:41:77 [0] NCCL INFO Channel 00/02 : 0 1';
  const warning = '[2026-01-05 10:00:00] w0:41:41 [0] bootstrap.cc:129 (bootstrapNetInit) NCCL WARN first\nsecond';

  /** Writes as NCCL does, through one descriptor, and in pieces that end within lines. */
  function follow(user: NcclSettings): { shown: string; kept: readonly string[] } {
    const file = path.join(root, 'nccl.log');
    let shown = '';
    const log = new NcclLog(file, user, (text) => (shown += text));
    const nccl = openSync(file, 'w');
    for (const piece of `${using}\n\n${warning}\n${channel}\n`.match(/.{1,25}/gs)!) {
      appendFileSync(nccl, piece);
      log.read();
    }
    closeSync(nccl);
    assert.ok(!existsSync(file));
    const kept = log.read();
    log.close();
    return { shown, kept };
  }

  it("shows NCCL's warnings, and its other lines only on request", () => {
    assert.deepEqual(follow({}), { shown: `${warning}\n`, kept: [using, warning.split('\n')[0]] });
    assert.equal(follow({ NCCL_DEBUG: 'info' }).shown, `${using}\n${warning}\n${channel}\n`);
  });

  it("adds initialization to the user's subsystems, and writes the user's log file", () => {
    const subsystems = (NCCL_DEBUG_SUBSYS?: string) =>
      logVariables({ NCCL_DEBUG: 'INFO', NCCL_DEBUG_SUBSYS }, 'f')['NCCL_DEBUG_SUBSYS'];
    assert.deepEqual([undefined, 'COLL', '^init,COLL', '^INIT'].map(subsystems), [
      undefined,
      'COLL,INIT',
      '^COLL',
      'ALL',
    ]);
    assert.equal(logVariables({ NCCL_DEBUG: 'WARN' }, 'f')['NCCL_DEBUG'], 'INFO');
    ['a\n', 'b\n'].forEach(userLogWriter({ NCCL_DEBUG_FILE: `${root}/nccl.%h.%p` }, 'w0.example.com', 41));
    assert.equal(readFileSync(`${root}/nccl.w0.41`, 'utf8'), 'a\nb\n');
  });

  it("reads NCCL's configuration files in NCCL's order", () => {
    create({
      'etc/nccl.conf': 'NCCL_A=system\nNCCL_B=system\n#NCCL_D=1\nNCCL_SOCKET_IFNAME==ib0\n',
      'home/.nccl.conf': 'NCCL_A=user\nNCCL_B=user\n',
    });
    const expected = { NCCL_A: 'environment', NCCL_B: 'user', NCCL_SOCKET_IFNAME: '=ib0' };
    assert.deepEqual(readNcclSettings({ HOME: '/home', NCCL_A: 'environment' }, root), expected);
  });

  it('finds devices, adapters and the memlock limit', () => {
    assert.deepEqual(readRdmaHost(root), { hasDevice: false, adapters: [], hasVerbs: false, memlockBytes: Infinity });
    create({
      'dev/infiniband/uverbs0': '',
      'sys/class/infiniband/mlx5_0/ports/1/state': '1: DOWN\n',
      'sys/class/infiniband/rdmap16s27/ports/1/state': '4: ACTIVE\n',
      'sys/class/infiniband/rdmap16s27/device/uevent': 'DRIVER=efa\nPCI_CLASS=20000\n',
      'proc/self/maps': '7f10-7f20 r-xp 00000000 08:01 42 /usr/lib/x86_64-linux-gnu/libibverbs.so.1.14.44.0\n',
      'proc/self/limits': 'Max locked memory         8388608              8388608              bytes     \n',
    });
    const adapters = [
      { name: 'mlx5_0', isActive: false, isEfa: false },
      { name: 'rdmap16s27', isActive: true, isEfa: true },
    ];
    assert.deepEqual(readRdmaHost(root), { hasDevice: true, adapters, hasVerbs: true, memlockBytes: 8 << 20 });
    create({ 'proc/self/status': 'CapEff:\t0000000000004000\n' });
    assert.equal(readRdmaHost(root).memlockBytes, Infinity);
  });

  it('identifies the node by NCCL_HOSTID, or else by its kernel', () => {
    assert.equal(readNodeId({}, root), undefined);
    create({ 'proc/sys/kernel/random/boot_id': '3f2c9a1e-77b0-4c1d-9e55-0a1b2c3d4e5f\n' });
    assert.deepEqual([readNodeId({}, root), readNodeId({ NCCL_HOSTID: 'n1' }, root)], ['3f2c9a1e-77b0', 'n1']);
  });

  it("selects exactly the interface with the pod's address", () => {
    const interfaces = { br0: [{ address: '172.17.0.1' }], eth1: [{ address: 'fd00::7' }, { address: '10.0.0.7' }] };
    const selected = ['10.0.0.7', 'fd00::7', '::'].map((address) => socketInterface(address, interfaces));
    assert.deepEqual(selected, ['=eth1', '=eth1', undefined]);
  });

  it("leaves the choice to NCCL if a node's address is on its loopback interface, as with routing by BGP", () => {
    const interfaces = { lo: [{ address: '127.0.0.1' }, { address: '10.0.0.7' }] };
    assert.equal(socketInterface('10.0.0.7', interfaces), undefined);
    assert.equal(socketInterface('127.0.0.1', interfaces), '=lo');
  });

  it('finds the addresses of the interfaces that NCCL_SOCKET_IFNAME selects', () => {
    const interfaces = {
      lo: [{ address: '127.0.0.1' }],
      eth1: [{ address: '10.0.0.7' }, { address: 'fd00::7' }],
      eth10: [{ address: 'fe80::1' }, { address: 'fd01::7' }],
      cali0: [{ address: 'fe80::2' }],
    };
    const found = ['eth1', '=eth1', '=lo,eth10', '^lo', '^=eth1,eth', '', undefined].map((ifname) =>
      socketHosts(ifname, interfaces).join(),
    );
    assert.deepEqual(found, [
      '10.0.0.7,fd01::7',
      '10.0.0.7',
      '127.0.0.1,fd01::7',
      '10.0.0.7,fd01::7',
      '127.0.0.1,fd01::7',
      '',
      '',
    ]);
  });
});
