import assert from 'node:assert/strict';
import { once } from 'node:events';
import { type AddressInfo, connect, createServer, type Socket } from 'node:net';
import { credentials } from '../../../test/security/credentials.ts';
import { distribute, pieceOf } from '../../checkpoint/pieces.ts';
import { allocateState } from '../../checkpoint/state-buffer.ts';
import { openControlPort } from '../../membership/control-port.ts';
import { PieceSender, servePieces } from '../../membership/transfer/pieces.ts';

const host = '127.0.0.1';

describe('ranks that exchange pieces over TLS @integration', function () {
  this.timeout(300_000);
  let open: AsyncDisposableStack;
  beforeEach(() => {
    open = new AsyncDisposableStack();
  });
  afterEach(() => open.disposeAsync());

  /** Each rank is behind a proxy that counts its connections. It reads `width` columns of a matrix of `rows` rows. */
  async function startRanks(count: number, rows: number, width: number) {
    const addresses = Array.from({ length: count }, () => '');
    const stride = count * width;
    const start = async (index: number) => {
      const control = await openControlPort({ host, port: 0 }, credentials);
      const [shard, sockets] = [{ index, count }, [] as Socket[]];
      const target = allocateState({ tensors: [{ name: 'kernel', shape: [rows, stride], shard }] }).tensors[0]!;
      const faults = { refusals: 0, lateRefusals: 0, onPiece() {} };
      const proxy = createServer((socket) => {
        if (faults.refusals-- > 0) return void socket.destroy();
        sockets.push(socket.on('error', () => {}));
        const server = connect(control.port, host).on('error', () => {});
        socket.pipe(server.on('close', () => socket.destroy())).pipe(socket);
        // The client's second message ends its handshake.
        if (faults.lateRefusals-- > 0)
          server.once('data', () => socket.prependOnceListener('data', () => server.destroy()));
      });
      await once(proxy.listen(0, host), 'listening');
      addresses[index] = `${host}:${(proxy.address() as AddressInfo).port}`;
      const kill = () => {
        proxy.close();
        for (const socket of sockets) socket.destroy();
      };
      open.defer(kill);
      open.defer(() => control.close(0));
      const receivers = {
        rank: index,
        addresses,
        credentials,
        attempt: 1,
        connectTimeoutMs: 120_000,
        timeoutMs: 120_000,
      };
      const peers = open.use(new PieceSender(receivers));
      servePieces(control, 1, (piece) => {
        faults.onPiece();
        return distribute(piece, target, peers);
      });
      const first = index * width;
      const values = Float32Array.from(
        { length: rows * width },
        (_, k) => first + Math.floor(k / width) * stride + (k % width),
      );
      const read = () => distribute(pieceOf('kernel', values, { first, width, stride }), target, peers);
      return { target, sockets, faults, kill, read };
    };
    return await Promise.all(Array.from({ length: count }, (_, index) => start(index)));
  }

  const assertComplete = (ranks: Awaited<ReturnType<typeof startRanks>>, elements: number) => {
    let at = 0;
    for (const { target } of ranks)
      for (const value of target.data) if (value !== at++) assert.fail(`element ${at - 1}`);
    assert.equal(at, elements);
  };

  it('connect to 6 of 15 others, although each has values for all', async () => {
    const ranks = await startRanks(16, 37, 3);
    await Promise.all(ranks.map(({ read }) => read()));
    assertComplete(ranks, 16 * 37 * 3);
    const connections = ranks.map(({ sockets }) => sockets.filter(({ destroyed }) => !destroyed).length);
    assert.deepEqual(new Set(connections), new Set([6]));
  });

  it('forward pieces of several frames, and connect again if a connection is dropped', async () => {
    const ranks = await startRanks(5, 2001, 801);
    ranks[4]!.faults.refusals = 1;
    await Promise.all(ranks.map(({ read }) => read()));
    assertComplete(ranks, 5 * 2001 * 801);
  });

  it('connect again if a busy receiver gives up a handshake that the sender has already ended', async () => {
    const ranks = await startRanks(2, 10, 1);
    ranks[1]!.faults.lateRefusals = 1;
    await Promise.all(ranks.map(({ read }) => read()));
    assertComplete(ranks, 2 * 10);
  });

  it('blame the rank that is killed, and not the one that forwards to it', async () => {
    const ranks = await startRanks(5, 10, 1);
    // Shard 0 reaches shard 4 through shard 3.
    ranks[4]!.faults.onPiece = ranks[4]!.kill;
    await assert.rejects(ranks[0]!.read(), {
      code: 'peerLost',
      blamedRank: 4,
      message: /^rank 4 is gone: cannot send/,
    });
  });
});
