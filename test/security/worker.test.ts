import assert from 'node:assert/strict';
import { appendFileSync, writeFileSync } from 'node:fs';
import { connect as connectHttp2, type SecureClientSessionOptions } from 'node:http2';
import { connect } from 'node:net';
import path from 'node:path';
import { setTimeout as sleep } from 'node:timers/promises';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { workerReport } from '@hayate/crds/worker-report.ts';
import { encodeHello, fenceHash } from '../../worker/communication/transport/hello.ts';
import { grpcLink } from '../../worker/membership/dial.ts';
import { ControlService } from '../../worker/membership/generated/control.ts';
import { readEnvironment } from '../../worker/rank/environment.ts';
import { readCredentials } from '../../worker/rank/group/retained.ts';
import { controlAddress, nextHostPorts, WorkerRig } from '../e2e/worker-group.ts';
import { credentials, credentialsEnv, foreignCredentials } from './credentials.ts';
import { flood } from './flood.ts';

/** Whether the server responds at all to an empty gRPC request. The client does not verify the server. */
function responds(origin: string, method: string, options: SecureClientSessionOptions = {}): Promise<boolean> {
  const session = connectHttp2(origin, { ...options, rejectUnauthorized: false }).on('error', () => {});
  return new Promise<boolean>((resolve) => {
    const call = session.request({ ':method': 'POST', ':path': method, 'content-type': 'application/grpc' });
    call
      .on('response', () => resolve(true))
      .on('error', () => resolve(false))
      .on('close', () => resolve(false));
    call.end(Buffer.alloc(5));
  }).finally(() => session.destroy());
}

const own = { cert: credentials.certificate, key: credentials.privateKey };
const foreign = { cert: foreignCredentials.certificate, key: foreignCredentials.privateKey };

async function attackControlPort(address: string): Promise<void> {
  for (const { path: method } of Object.values(ControlService)) {
    assert.equal(await responds(`https://${address}`, method, own), true, method);
    assert.equal(await responds(`http://${address}`, method), false, method);
    for (const options of [{}, foreign, { ...own, maxVersion: 'TLSv1.2' as const }])
      assert.equal(await responds(`https://${address}`, method, options), false, method);
  }
  const reason = await new Promise<string>((onClosed) =>
    grpcLink(address, foreignCredentials, { onMessage: () => assert.fail(), onClosed }),
  );
  assert.match(reason, /^TLS authentication failed \(.*certificate.*\)/);
}

describe('worker authentication', () => {
  let rig: WorkerRig;
  beforeEach(() => {
    rig = new WorkerRig();
  });
  afterEach(() => rig.close());

  it('keeps a client without credentials from reading state, failing the job or starving probes @e2e', async () => {
    using open = new DisposableStack();
    const ports = [0, 1].map(() => ({ ...nextHostPorts(), 29601: nextHostPorts()[29_600]! }));
    const peers = ports.map(controlAddress);
    const config = {
      ...rig.config({ worldSize: 2, steps: 1e6, parameters: { batchMs: 20 }, startupSeconds: 180 }),
      peers,
    };
    const zero = rig.startOne(config, 0, ports[0]!, {});
    const step = async () => workerReport.parse(JSON.parse((await zero.get('/status')).text)).step;
    const attack = async (targets: typeof ports) => {
      await attackControlPort(peers[0]!);
      const hello = encodeHello({
        fence: fenceHash({ jobUid: config.job.uid, attempt: 1 }),
        rank: 0,
        worldSize: 2,
        channel: 0,
      });
      for (const port of targets.flatMap((each) => Object.values(each))) {
        connect(port, '127.0.0.1')
          .on('error', () => {})
          .end(hello)
          .resume();
        open.use(await flood(port));
        assert.equal((await zero.get('/healthz')).status, 200);
      }
    };

    await zero.waitForOutput(/joined the process group/);
    await attack(ports.slice(0, 1));
    const one = rig.startOne(config, 1, ports[1]!, {});
    await Promise.all([zero, one].map((worker) => worker.waitForOutput(/training \d+ parameters/)));
    await attack(ports);
    for (const page of ['/healthz', '/readyz', '/metrics']) assert.equal((await one.get(page)).status, 200);
    for (const before = await step(); (await step()) < before + 3; ) await sleep(20);

    const pages = await Promise.all(['/status', '/metrics'].map((page) => zero.get(page)));
    zero.signal('SIGTERM');
    assert.equal((await one.ended).termination?.reason, 'PeerTerminated', zero.output + one.output);
    const visible = JSON.stringify([pages, await zero.ended, zero.output, one.output]);
    assert.ok(!visible.includes(credentials.privateKey.split('\n')[2]!));
  }).timeout(240_000);

  it('exits with a retryable code if its Secret was replaced @e2e', async () => {
    const directory = path.join(rig.directory, 'planted');
    const env = credentialsEnv(directory);
    credentialsEnv(directory, foreignCredentials);
    const { code, termination } = await rig.start({ worldSize: 1, env })[0]!.ended;
    assert.equal(code, exitCodes.credentials);
    assert.match(termination?.message ?? '', /the operator did not issue this certificate/);
  });

  it('rejects missing credentials, a mismatched key and an additional trust anchor', () => {
    assert.throws(() => readCredentials(readEnvironment({})), /HAYATE_CREDENTIALS is not set/);
    const environment = readEnvironment(credentialsEnv(rig.directory));
    assert.deepEqual(readCredentials(environment), credentials);
    writeFileSync(path.join(rig.directory, 'tls.key'), foreign.key);
    assert.throws(() => readCredentials(environment), /does not match/);
    appendFileSync(path.join(rig.directory, 'tls.crt'), `\n${foreign.cert}`);
    assert.throws(() => readCredentials(environment), /did not issue/);
  });
});
