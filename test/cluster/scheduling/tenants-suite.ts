/** One tenant's accidents, and the recovery of another tenant's job beside them. */
import assert from 'node:assert/strict';
import type { ChildProcess } from 'node:child_process';
import { once } from 'node:events';
import { readFileSync } from 'node:fs';
import { createServer } from 'node:https';
import type { AddressInfo } from 'node:net';
import path from 'node:path';
import { json } from 'node:stream/consumers';
import { setTimeout } from 'node:timers/promises';
import { resource } from '@hayate/crds/trainingjob.ts';
import { labels } from '@hayate/crds/worker-config.ts';
import { networkPolicyResource, type Pod, podResource } from '@hayate/operator/kube/core.ts';
import { isNotFound } from '@hayate/operator/kube/errors.ts';
import { type Lease, leaseResource } from '@hayate/operator/kube/leader/lease.ts';
import type { KubeObject } from '@hayate/operator/kube/object.ts';
import { conditionOf } from '@hayate/operator/trainingjob/conditions.ts';
import { managedBy } from '@hayate/operator/trainingjob/desired/labels.ts';
import { chart } from '../../chart/helm.ts';
import { apply, client, install, kubectl, operatorNamespace, run } from '../kubernetes.ts';
import { firstNodeAddress } from '../nodes/site.ts';
import { files, gpuJob, respawn, spawnOperator, spawnRelease, stop, until } from './control-plane.ts';
import { jobs, nodes } from './fixture.ts';

const isFullSize = process.env['HAYATE_TEST_FULL_SIZE'] === 'true';
const troubled = 'troubled';
const teams = ['team-a', 'team-b'] as const;
/** The chart's memory limit. */
const limitMiB = 512;
/** The chart leaves the grace period of the operator's pod at the default of Kubernetes. */
const gracePeriodSeconds = 30;

const statusIn = (namespace: string, job = 'healthy') => jobs.store.get(`${namespace}/${job}`)?.status ?? {};
const podsIn = (namespace: string) => nodes.pods.store.list().filter((pod) => pod.metadata.namespace === namespace);

const submitTo = (namespace: string, name: string, replicas: number, spec?: object) =>
  client.create(resource, { ...gpuJob(name, replicas, spec), metadata: { name, namespace } });

async function startHealthyJob(namespace: string): Promise<void> {
  await submitTo(namespace, 'healthy', 2);
  await until(`the job in ${namespace} to run`, () => statusIn(namespace).phase === 'Running');
}

const killWorker = (namespace: string) =>
  nodes.terminate(podsIn(namespace).find(({ status }) => status?.phase === 'Running')!, 137);

/** Kills a worker of the namespace's job, and returns the seconds until the job runs again. */
async function recover(namespace: string): Promise<number> {
  const { attempt = 0 } = statusIn(namespace);
  await killWorker(namespace);
  const hasRecovered = () => statusIn(namespace).phase === 'Running' && statusIn(namespace).attempt === attempt + 1;
  return until(`the recovery in ${namespace}`, hasRecovered, 300);
}

interface Review {
  request: { uid: string; dryRun: boolean; object: KubeObject };
}

interface SilentWebhook {
  failurePolicy: 'Fail' | 'Ignore';
  timeoutSeconds: number;
  /** Default: `Mutating`. */
  type?: 'Mutating' | 'Validating';
  /** Default: the creation of pods. */
  rules?: object[];
}

const podCreations = [{ apiGroups: [''], apiVersions: ['v1'], operations: ['CREATE'], resources: ['pods'] }];
const allWrites = [{ apiGroups: ['*'], apiVersions: ['*'], operations: ['CREATE', 'UPDATE'], resources: ['*'] }];

/** Starts a webhook that answers only dry runs. `askedJobs` has the names of the jobs whose objects it has seen. */
async function startSilentWebhook(
  namespaces: readonly [string, ...string[]],
  { type = 'Mutating', rules = podCreations, ...policy }: SilentWebhook,
): Promise<AsyncDisposable & { askedJobs: Set<string> }> {
  const [namespace] = namespaces;
  // The webhook borrows the API server's certificate, so it listens on the same address in the cluster's network.
  const cert = readFileSync(path.join(files, 'pki/apiserver.crt'));
  const key = readFileSync(path.join(files, 'pki/apiserver.key'));
  const askedJobs = new Set<string>();
  const server = createServer({ cert, key }, (request, response) => {
    void (json(request) as Promise<Review>).then(({ request: { uid, dryRun, object }, ...envelope }) => {
      const job = object.metadata.labels?.[labels.job];
      if (dryRun) response.end(JSON.stringify({ ...envelope, response: { uid, allowed: false } }));
      else if (job !== undefined) askedJobs.add(job);
    });
  });
  await once(server.listen(0, firstNodeAddress), 'listening');
  const url = `https://${firstNodeAddress}:${(server.address() as AddressInfo).port}`;
  const webhook = {
    name: 'injector.example.com',
    clientConfig: { url, caBundle: cert.toString('base64') },
    rules,
    namespaceSelector: {
      matchExpressions: [{ key: 'kubernetes.io/metadata.name', operator: 'In', values: namespaces }],
    },
    admissionReviewVersions: ['v1'],
    sideEffects: 'None',
    ...policy,
  };
  const kind = `${type}WebhookConfiguration`;
  const name = `silent-${namespace}`;
  await apply({
    apiVersion: 'admissionregistration.k8s.io/v1',
    kind,
    metadata: { name },
    webhooks: [webhook],
  });
  const probe: Pod = { metadata: { name: 'probe', namespace }, spec: { containers: [{ name: 'a', image: 'a' }] } };
  await until('the webhook to take effect', async () => {
    const outcome = await client.create(podResource, probe, { dryRun: 'All' }).catch((error: unknown) => error);
    return outcome instanceof Error && outcome.message.includes('denied the request');
  });
  return {
    askedJobs,
    async [Symbol.asyncDispose]() {
      await kubectl('delete', kind, name);
      server.close();
      server.closeAllConnections();
    },
  };
}

/** The operator has the chart's heap limit, but runs in no container. This checks the container's limit. */
function assertFitsLimit({ pid }: ChildProcess, when: string): void {
  const [, peakKiB] = /^VmHWM:\s+(\d+)/m.exec(readFileSync(`/proc/${pid}/status`, 'utf8')) ?? [];
  const peakMiB = Math.round(Number(peakKiB) / 1024);
  console.log(`      at most ${peakMiB} MiB ${when}`);
  assert.ok(peakMiB < limitMiB, `the operator used ${peakMiB} MiB ${when}`);
}

interface AuditEvent {
  verb: string;
  objectRef?: { resource: string; namespace?: string };
  responseStatus: { code: number };
}

/** The requests for resources that the API server has granted to the operator of team-a. See audit-policy.yaml. */
function grantedRequests(): AuditEvent[] {
  const lines = readFileSync(path.join(files, 'log/audit.log'), 'utf8').split('\n').slice(0, -1);
  const events = lines.map((line) => JSON.parse(line) as AuditEvent);
  return events.filter(({ objectRef, responseStatus }) => objectRef !== undefined && responseStatus.code !== 403);
}

describe("Beside another tenant's trouble", () => {
  const operators: ChildProcess[] = [];
  const namespaces = [troubled, ...teams];

  before(async () => {
    await install('--create-namespace', '--set=operator.replicas=0');
    jobs.start();
    await apply(...namespaces.map((name) => ({ apiVersion: 'v1', kind: 'Namespace', metadata: { name } })));
    for (const name of namespaces) await kubectl('wait', '--for=create', 'serviceaccount/default', '--namespace', name);
  });

  afterEach(async () => {
    await Promise.all(operators.splice(0).map(stop));
    for (const namespace of namespaces) {
      await kubectl('delete', `--raw=/apis/${resource.group}/${resource.version}/namespaces/${namespace}/trainingjobs`);
      await kubectl('delete', `--raw=/apis/networking.k8s.io/v1/namespaces/${namespace}/networkpolicies`);
      await kubectl('delete', `--raw=/api/v1/namespaces/${namespace}/services`);
      // The response of a bulk deletion would hold all the large pods.
      for (const {
        metadata: { name, uid = '' },
      } of podsIn(namespace)) {
        await client
          .delete(podResource, namespace, name, { uid, gracePeriodSeconds: 0 })
          .catch((error: unknown) => assert.ok(isNotFound(error), error as Error));
      }
    }
  });

  it('a worker is replaced while 40 jobs wait for a silent webhook', async () => {
    operators.push(await spawnOperator('none'));
    await startHealthyJob('default');
    await using webhook = await startSilentWebhook([troubled], { failurePolicy: 'Fail', timeoutSeconds: 30 });
    const waiting = Array.from({ length: 40 }, (_, index) => `waiting-${index}`);
    await Promise.all(waiting.map((name) => submitTo(troubled, name, 1)));
    await until('eight blocked reconciles', () => webhook.askedJobs.size >= 8);
    console.log(`      replaced after ${(await recover('default')).toFixed(1)} s`);
    // With a first-come queue, each of the waiting jobs would have had its turn before the recovery.
    assert.ok(webhook.askedJobs.size < waiting.length, 'the recovery waited for all jobs of the other namespace');
  });

  // One test has both webhooks, so that their timeouts pass at the same time.
  it('a job starts and recovers if a silent webhook fails open, and names one that fails closed', async () => {
    operators.push(await spawnOperator('none'));
    // A webhook's timeout is 10 s by default, and at most 30 s.
    await using open = await startSilentWebhook(['default'], { failurePolicy: 'Ignore', timeoutSeconds: 10 });
    await using _closed = await startSilentWebhook([troubled], { failurePolicy: 'Fail', timeoutSeconds: 30 });
    await submitTo(troubled, 'refused', 1);
    await startHealthyJob('default');
    assert.ok(open.askedJobs.delete('healthy'));
    await recover('default');
    assert.ok(open.askedJobs.has('healthy'));
    const running = () => conditionOf(statusIn(troubled, 'refused'), 'Running');
    await until('the refusal', () => running()?.reason === 'Rejected');
    assert.match(running()!.message, /failed calling webhook "injector.example.com"/);
  });

  it('an operator that is stopped beside a silent webhook aborts its write, and releases its lease', async () => {
    const operator = await spawnOperator('none');
    operators.push(operator);
    await using webhook = await startSilentWebhook([troubled], { failurePolicy: 'Ignore', timeoutSeconds: 30 });
    await submitTo(troubled, 'waiting', 1);
    await until('the creation of a pod', () => webhook.askedJobs.has('waiting'));
    operator.kill('SIGTERM');
    await until('the exit of the operator', () => operator.exitCode !== null, gracePeriodSeconds);
    assert.equal(operator.exitCode, 0);
    const lease = await client.get<Lease>(leaseResource, operatorNamespace, 'hayate-operator');
    assert.equal(lease.spec?.holderIdentity, '');
    // If the operator had waited for the webhook's timeout, the API server would have created the pod.
    assert.deepEqual((await client.list(podResource, { namespace: troubled })).items, []);
  });

  it('an operator becomes the leader, stays it and replaces a worker beside a silent policy engine', async () => {
    const first = await spawnOperator('none');
    operators.push(first);
    await startHealthyJob('default');
    await stop(first);
    // These are the webhooks of Gatekeeper's chart. Together they delay each write by 4 s. The validating webhook comes
    // first, because the mutating webhook would deny the dry run that shows when the other has taken effect.
    const matched = ['default', operatorNamespace] as const;
    const policy = { failurePolicy: 'Ignore', rules: allWrites } as const;
    await using _validating = await startSilentWebhook(matched, { ...policy, type: 'Validating', timeoutSeconds: 3 });
    await using _mutating = await startSilentWebhook(matched, { ...policy, type: 'Mutating', timeoutSeconds: 1 });
    const operator = await respawn(first);
    operators.push(operator);
    const [recoverySeconds] = await Promise.all([recover('default'), setTimeout(isFullSize ? 60_000 : 0)]);
    console.log(`      replaced after ${recoverySeconds.toFixed(1)} s`);
    // An operator exits when it loses its lease.
    assert.equal(operator.exitCode, null);
    const { spec } = await client.get<Lease>(leaseResource, operatorNamespace, 'hayate-operator');
    const heldMs = Date.parse(spec!.renewTime!) - Date.parse(spec!.acquireTime!);
    assert.ok(heldMs > (isFullSize ? 60_000 : 10_000), `the lease was renewed for only ${heldMs} ms`);
  });

  describe('with large objects', () => {
    /** The operator receives the objects first as watch events, and after a restart as pages of a list. */
    async function assertSurvives(createObjects: () => Promise<void>): Promise<void> {
      // On a busy machine, parsing these objects could delay the renewal of a lease past its deadline.
      const first = await spawnOperator('none', { electsLeader: false });
      operators.push(first);
      await startHealthyJob('default');
      await createObjects();
      await recover('default');
      assertFitsLimit(first, 'while the objects were created');
      const second = await respawn(first);
      operators.push(second);
      await recover('default');
      assertFitsLimit(second, 'after a restart');
    }

    it("the operator survives NetworkPolicies that have Hayate's label and no owner", async () => {
      const ingress = Array.from({ length: isFullSize ? 400_000 : 2000 }, () => ({}));
      await assertSurvives(async () => {
        for (let index = 0; index < 14; index++) {
          const metadata = {
            name: `large-${index}`,
            namespace: troubled,
            labels: { [managedBy.label]: managedBy.value },
          };
          await client.create(networkPolicyResource, { metadata, spec: { podSelector: {}, ingress } });
        }
        // The operator recreates the job's own policy only after it has received all earlier events of that watch.
        await kubectl('delete', 'networkpolicy', 'healthy-workers', '--wait=false');
        await kubectl('wait', '--for=create', 'networkpolicy/healthy-workers', '--timeout=5m');
      });
    });

    it('the operator survives pods with 240 KiB of annotations that JSON makes six times as large', async () => {
      const replicas = isFullSize ? 128 : 4;
      const annotations = Object.fromEntries(['a', 'b', 'c', 'd'].map((name) => [name, '<'.repeat(60 * 1024)]));
      const template = { metadata: { annotations } };
      await assertSurvives(async () => {
        await submitTo(troubled, 'large', replicas, { workers: { replicas, template } });
        await until('the large job to run', () => statusIn(troubled, 'large').phase === 'Running', 500);
      });
    });
  });

  it("a namespace's operator recovers its job while another's is down, and reads only its own namespace", async () => {
    const [own, other] = teams;
    operators.push(...(await Promise.all([spawnRelease(own, 8081), spawnRelease(other, 8082)])));
    await Promise.all(teams.map(startHealthyJob));
    await stop(operators[1]);
    await killWorker(other);
    await recover(own);
    assert.equal(statusIn(other).attempt, 1);

    const requests = grantedRequests();
    assert.ok(requests.some(({ verb, objectRef }) => verb === 'watch' && objectRef?.resource === 'pods'));
    const outside = requests.filter(({ objectRef }) => objectRef?.namespace !== own);
    const outsideResources = new Set(outside.map(({ objectRef }) => objectRef?.resource));
    assert.deepEqual([...outsideResources], ['selfsubjectaccessreviews']);
  });

  it("the install guide's command for a quota on limits.cpu works after a failed installation", async () => {
    const namespace = 'limited';
    const quota = { metadata: { name: 'cpu', namespace }, spec: { hard: { 'limits.cpu': 3 } } };
    await apply(
      { apiVersion: 'v1', kind: 'Namespace', metadata: { name: namespace } },
      { apiVersion: 'v1', kind: 'ResourceQuota', ...quota },
    );
    await kubectl('wait', 'resourcequota/cpu', `--namespace=${namespace}`, '--for=jsonpath={.status.used}');
    const guide = readFileSync('docs/guides/install.md', 'utf8');
    const [refused, advised] = guide.match(/^helm .* --set scope=namespace .*$/gm)!;
    // A control plane has no registry, so the commands take the chart from the repository.
    const follow = (command: string, timeout: string) => {
      const local = command.replace('oci://$REGISTRY/charts/hayate', `${chart} --set images.registry=localhost`);
      return run('sh', ['-c', `${local.replace('team-a', namespace)} --timeout ${timeout}`]);
    };
    await assert.rejects(follow(refused, '3s'), /not ready/);
    await follow(advised!, '5m');
    await run('helm', ['uninstall', 'hayate', `--namespace=${namespace}`]);
  });
});
