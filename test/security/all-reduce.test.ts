import assert from 'node:assert/strict';
import { chooseTransport } from '../../worker/communication/transport/choose.ts';
import { dialHandshake, handshakeKey } from '../../worker/communication/transport/handshake.ts';
import { Link } from '../../worker/communication/transport/link.ts';
import { Mesh } from '../../worker/communication/transport/mesh.ts';
import { credentials, foreignCredentials } from './credentials.ts';
import { flood } from './flood.ts';

const host = '127.0.0.1';
const group = { fence: 1n, worldSize: 2 };

for (const transport of ['Auto', 'GRPC'] as const)
  describe(`the all-reduce port with transport ${transport}`, () => {
    let meshes: [Mesh, Mesh];
    let open: DisposableStack;
    const listen = async (rank: number) => {
      const { connector } = await chooseTransport(transport, credentials);
      const mesh = await Mesh.listen(connector, { ...group, host, port: 0, rank, credentials });
      return open.adopt(mesh, () => mesh.close());
    };
    const connect = () => {
      const addresses = meshes.map(({ port }) => ({ host, port }));
      return Promise.all(meshes.map((mesh) => mesh.connect(addresses, 2, 30_000)));
    };
    const dialAsRank0 = async (channel: number, own = credentials) => {
      const { connector } = await chooseTransport(transport, own);
      open.defer(() => connector.close());
      const stream = open.adopt(await connector.dial({ host, port: meshes[1].port }), (each) => each.destroy());
      await dialHandshake(stream, handshakeKey(own), { ...group, rank: 0, channel }, 1);
      return new Link(stream);
    };
    const assertLinked = async () => {
      meshes[0].links()[1]?.send({ kind: 'leaving' });
      assert.deepEqual(await meshes[1].links()[0]?.next(), { kind: 'leaving' });
    };
    beforeEach(async () => {
      open = new DisposableStack();
      meshes = [await listen(0), await listen(1)];
    });
    afterEach(() => open.dispose());

    it("rejects another job's credentials and reports the cause", async () => {
      const cause = transport === 'GRPC' ? /TLS authentication failed/ : /authentication failed/;
      await assert.rejects(dialAsRank0(0, foreignCredentials), cause);
      await connect();
    });

    it('never displaces a live connection, even for a peer with the key', async () => {
      await connect();
      const [connection] = meshes[1].connections(1);
      for (const channel of [0, 1]) {
        const link = await dialAsRank0(channel);
        assert.deepEqual(await link.next(), { kind: 'rejected', reason: 'rank 0 is already connected' });
      }
      assert.equal(meshes[1].connections(1)[0], connection);
      await assertLinked();
    });

    it('accepts a retry once an incomplete dial has closed its link', async () => {
      const link = await dialAsRank0(0);
      assert.equal((await link.next()).kind, 'accepted');
      await dialAsRank0(1);
      assert.equal((await link.next()).kind, 'accepted');
      assert.equal((await (await dialAsRank0(0)).next()).kind, 'rejected');
      link.close();
      await connect();
      await assertLinked();
    });

    it('connects and stays connected during floods', async () => {
      open.use(await flood(meshes[1].port));
      await connect();
      open.use(await flood(meshes[1].port));
      await assertLinked();
    });
  });
