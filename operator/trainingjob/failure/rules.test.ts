/** The four rules of docs/design/node-failures.md, by example. */
import assert from 'node:assert/strict';
import { exitCodes } from '@hayate/crds/exit-codes.ts';
import { sharedServices } from '@hayate/crds/waiting.ts';
import { conditionOf } from '../conditions.ts';
import { isStandby } from '../desired/labels.ts';
import { completeRestart, runningCluster, SimulatedCluster, specOf } from '../testing/simulated-cluster.ts';
import { SimulatedNodes } from '../testing/simulated-nodes.ts';

const fixed = { replicas: 3 };
const elastic = { replicas: 3, minReplicas: 1 };
const pair = { replicas: 2, minReplicas: 1 };
const queued = { scheduling: { queueName: 'gpus' } };

/** Worker i is on node ni. */
function training(nodes: number | SimulatedNodes, workers: object, spec?: object): SimulatedNodes {
  const cluster = new SimulatedNodes(nodes, workers, spec);
  cluster.advance(50);
  assert.equal(cluster.status.phase, 'Running');
  return cluster;
}

function assertRecovers(cluster: SimulatedNodes, limitSeconds: number): void {
  const seconds = cluster.downtimeSeconds(limitSeconds + 100);
  assert.ok(seconds <= limitSeconds, `${seconds} s without progress: ${JSON.stringify(cluster.status)}`);
}

const sizesOf = ({ status }: SimulatedNodes) => (status.elastic?.resizes ?? []).map(({ to }) => to).reverse();

describe('every wait has a name and a bound', () => {
  it('in a start, a restart and a suspension', () => {
    const cluster = new SimulatedNodes(3, fixed);
    const waits: (string | undefined)[] = [];
    const watch = (seconds: number) => {
      for (let second = 0; second < seconds; second++) {
        cluster.advance(1);
        if (cluster.status.waiting?.for !== waits.at(-1)) waits.push(cluster.status.waiting?.for);
      }
    };
    watch(50);
    cluster.breakNode('n1', 'deleted');
    watch(10);
    const { since } = cluster.status.waiting!;
    watch(100);
    assert.partialDeepStrictEqual(cluster.status.waiting, { for: 'Node', since });
    assert.match(cluster.status.waiting!.message, /Insufficient nvidia.com\/gpu; node n1 was deleted/);
    cluster.edit({ suspend: true });
    watch(10);
    assert.deepEqual(waits, ['Node', 'Pod', 'Workers', undefined, 'Node', 'User']);
  });

  it('for a job that is applied again while its pod is on a dead node', () => {
    const cluster = training(4, elastic);
    cluster.breakNode('n1', 'off');
    cluster.advance(15);
    cluster.applyAgain();
    assertRecovers(cluster, 5);
    cluster.advance(400);
    assert.ok(!cluster.podNames.includes('vgg-w1-a1'), 'the old pod would keep its volumes');
  });

  it('for a job that resumes from a deleted one, whose rank 0 still saves', () => {
    const deleted = { name: 'vgg', uid: 'job-1' };
    for (const resumeFrom of [deleted.name, deleted.uid]) {
      const cluster = training(6, fixed, { checkpoint: { directory: 's3://models/vgg', resumeFrom } });
      cluster.breakNode('n0', 'apiCut');
      cluster.applyAgain();
      cluster.advance(29);
      assert.partialDeepStrictEqual(cluster.status, { phase: 'Pending', waiting: { for: 'Pod' } });
      // `kubectl get -o wide` and `hayate submit` show this condition.
      assert.equal(cluster.condition('Running'), 'False PodTerminating');
      cluster.advance(3);
      assert.equal(cluster.status.phase, 'Starting');
    }
  });

  for (const [service, error] of [
    ['Storage', /ETIMEDOUT/],
    ['DNS', /EAI_AGAIN/],
    ['DataSource', /the Hub is down/],
  ] as const) {
    it(`for ${service} that has never answered the job, since its address may be misspelled`, () => {
      const spec = { failurePolicy: { maxRestarts: 1 }, limits: { startupSeconds: 100 } };
      const cluster = new SimulatedNodes(3, fixed, spec);
      cluster.outages.add(service);
      cluster.advance(300);
      assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
      assert.match(cluster.status.failures![0]!.message, error);
    });
  }

  for (const kind of ['storage', 'dataFailed'] as const) {
    const refuse = (cluster: SimulatedCluster) => {
      const message = JSON.stringify({ class: kind, reason: 'CredentialsRefused', rank: 1, message: 'HTTP 403' });
      cluster.terminate(cluster.podNames[1]!, exitCodes[kind], { message });
      cluster.reconcile();
    };

    it(`for credentials that are refused as ${kind}, which costs a job that has trained no restart`, () => {
      const cluster = runningCluster({ failurePolicy: { maxRestarts: 0 } });
      cluster.evict('vgg-w1-a1', 'EvictionByEvictionAPI');
      completeRestart(cluster);
      for (const seconds of [60, 120, 240, 300]) {
        refuse(cluster);
        assert.equal(cluster.status.waiting?.for, 'Credentials');
        assert.partialDeepStrictEqual(cluster.status.workers, { created: 2, failed: 1 });
        assert.match(cluster.status.waiting.message, /HTTP 403/);
        const delayMs = Date.parse(cluster.status.restarts!.nextTime!) - cluster.nowMs;
        assert.ok(delayMs >= 800 * seconds && delayMs <= 1000 * seconds, `${delayMs} ms`);
        completeRestart(cluster);
      }
      assert.deepEqual([cluster.podNames, cluster.status.restarts?.counted], [['vgg-w0-a1', 'vgg-w1-a6'], 0]);
    });

    it(`for credentials that are refused as ${kind} and have never worked`, () => {
      const cluster = new SimulatedCluster(specOf({ failurePolicy: { maxRestarts: 0 } }));
      cluster.reconcile();
      refuse(cluster);
      assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
      assert.equal(cluster.status.failures![0]!.reason, { storage: 'Storage', dataFailed: 'DataFailed' }[kind]);
    });
  }

  it('for an init container that hangs, cannot be pulled, or is a sidecar that does not start', () => {
    const initContainers = [
      { name: 'proxy', image: 'proxy:1', restartPolicy: 'Always' },
      { name: 'check', image: 'check:1' },
    ];
    const proxy = { name: 'proxy', started: true, state: { running: {} } };
    for (const [initContainerStatuses, message] of [
      [
        [proxy, { name: 'check', state: { running: {} } }],
        /init container check holds it up; kubectl logs vgg-w0-a1 -c check/,
      ],
      [[proxy, { name: 'check', state: { waiting: { reason: 'ErrImagePull' } } }], /init container check: .* check:1/],
      [[{ ...proxy, started: false }], /init container proxy holds it up/],
    ] as const) {
      const cluster = new SimulatedCluster(
        specOf({ workers: { replicas: 1, template: { spec: { initContainers } } } }),
      );
      cluster.reconcile();
      cluster.schedule('vgg-w0-a1');
      cluster.change('vgg-w0-a1', { initContainerStatuses: [...initContainerStatuses] });
      cluster.nowMs += 10_000;
      cluster.reconcile();
      assert.match(cluster.status.waiting!.message, message);
    }
  });

  it('for workers that give up on a rank 0 whose storage has never answered', () => {
    const cluster = new SimulatedNodes(3, fixed, { failurePolicy: { maxRestarts: 0 } });
    cluster.outages.add('Storage');
    cluster.advance(50);
    for (const name of cluster.podNames) cluster.terminate(name, exitCodes.peerLost);
    cluster.reconcile();
    assert.equal(cluster.condition('Failed'), 'True MaxRestartsReached');
    assert.match(cluster.status.failures![0]!.message, /ETIMEDOUT/);
  });
});

describe('a node that cannot run a worker', () => {
  for (const fault of ['runtimeDead', 'diskFull', 'diskGone', 'noRegistry'] as const) {
    it(`is left after ${fault} as soon as one that is off, for a spare or a smaller size`, () => {
      for (const [nodes, workers, limitSeconds] of [
        [4, fixed, 60],
        [3, elastic, 75],
      ] as const) {
        const cluster = new SimulatedNodes(nodes, workers);
        cluster.breakNode('n1', fault);
        assertRecovers(cluster, limitSeconds);
        assert.deepEqual([cluster.workerNodes.includes('n1'), cluster.status.restarts?.counted], [false, 0]);
      }
    });
  }

  it('keeps a worker that still trains, even after its eviction', () => {
    const cluster = training(4, elastic);
    cluster.breakNode('n1', 'runtimeDead');
    const { step } = cluster;
    cluster.advance(500);
    assert.deepEqual([cluster.step - step, cluster.status.attempt], [500, 1]);
    assert.match(JSON.stringify(cluster.status.conditions), /node n1 is not ready \(container runtime is down\)/);
  });

  // A missing sandbox looks like a slow pull, so it is left to the startup timeout.
  const limitsSeconds = { noRegistry: 65, noStorage: 320, noHub: 80, noSandbox: 905 };

  for (const fault of ['noRegistry', 'noSandbox', 'noHub'] as const) {
    it(`is left after ${fault} by a replacement, for a spare, without blame, and the survivors stay`, () => {
      const cluster = training(4, fixed);
      cluster.breakNode('n1', fault);
      cluster.kill('n1');
      assertRecovers(cluster, limitsSeconds[fault]);
      assert.deepEqual(cluster.podNames, ['vgg-w0-a1', 'vgg-w1-a3', 'vgg-w2-a1']);
      assert.deepEqual([cluster.workerNodes, cluster.status.restarts?.counted], [['n0', 'n2', 'n3'], 1]);
      assert.equal(cluster.status.avoidedNodes, undefined);
    });

    it(`is left after ${fault} by a replacement that has no other node to try, for a smaller size`, () => {
      const cluster = training(3, elastic, { limits: { startupSeconds: 200 } });
      cluster.breakNode('n1', fault);
      cluster.kill('n1');
      assertRecovers(cluster, 200 + 90);
      assert.deepEqual([cluster.workerNodes, cluster.status.avoidedNodes], [['n0', 'n2'], undefined]);
      assert.match(cluster.status.elastic!.resizes[0]!.message, /a worker was stuck on node n1/);
    });
  }

  for (const fault of ['noRegistry', 'noStorage', 'noSandbox', 'noHub'] as const) {
    it(`is left after ${fault} by a job that has only this node`, () => {
      const cluster = training(2, { replicas: 1 });
      cluster.breakNode('n0', fault);
      cluster.kill('n0');
      assertRecovers(cluster, limitsSeconds[fault]);
      assert.deepEqual([cluster.workerNodes, cluster.status.restarts?.counted], [['n1'], 1]);
    });

    it(`is left after ${fault} by a new job whose other node has the same fault`, () => {
      const cluster = new SimulatedNodes(4, { replicas: 2 }, { limits: { startupSeconds: 130 } });
      for (const node of ['n0', 'n1']) cluster.breakNode(node, fault);
      assertRecovers(cluster, 300);
      // Only rank 0 needs the storage.
      assert.ok(!cluster.workerNodes.includes('n0'));
    });
  }

  it('is blamed at the startup timeout if only its pod has no sandbox, which costs no restart', () => {
    for (const node of ['n0', 'n1']) {
      const spec = { failurePolicy: { maxRestarts: 0 }, limits: { startupSeconds: 100 } };
      const cluster = new SimulatedNodes(4, fixed, spec);
      cluster.breakNode(node, 'noSandbox');
      assertRecovers(cluster, 105);
      assert.deepEqual(cluster.status.avoidedNodes?.names, [node]);
    }
  });

  it('is not blamed if its pod alone mounts the checkpoint volume, which may fail on any node', () => {
    const spec = { checkpoint: { volumeClaimName: 'saved' }, limits: { startupSeconds: 100 } };
    const cluster = new SimulatedNodes(4, fixed, spec);
    cluster.breakNode('n0', 'noSandbox');
    assertRecovers(cluster, 105);
    assert.equal(cluster.status.avoidedNodes, undefined);
  });

  it('is not mistaken for a node that pulls slowly', () => {
    const cluster = training(4, fixed);
    cluster.pullSeconds = 800;
    cluster.kill('n1');
    cluster.advance(850);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', attempt: 2 });
  });

  it('costs no restart if it kills a worker before it reports its disk pressure', () => {
    for (const maxRestarts of [0, 1]) {
      const cluster = training(2, { replicas: 1 }, { failurePolicy: { maxRestarts } });
      cluster.breakNode('n0', 'diskGone');
      cluster.advance(100);
      assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', restarts: { counted: 0 } });
      assert.partialDeepStrictEqual(cluster.status.failures!.at(-1), { class: 'evicted', reason: 'DiskPressure' });
    }
  });

  it('is left if all nodes of the job have lost the pod network', () => {
    const cluster = training(4, { replicas: 2 });
    for (const node of ['n0', 'n1']) cluster.breakNode(node, 'podsCut');
    cluster.advance(100);
    assert.match(cluster.status.failures![0]!.message, /no worker answers the operator/);
    assert.equal(cluster.status.failures![0]!.node, undefined);
    assertRecovers(cluster, 300);
    assert.deepEqual(cluster.workerNodes, ['n2', 'n3']);
  });

  it('is left after one startup timeout if no node of a new job has a pod network', () => {
    const cluster = new SimulatedNodes(4, { replicas: 2 }, { limits: { startupSeconds: 100 } });
    for (const node of ['n0', 'n1']) cluster.breakNode(node, 'podsCut');
    assertRecovers(cluster, 400);
    assert.deepEqual(cluster.workerNodes, ['n2', 'n3']);
  });

  it('is left if a new group starts, and only this node has no DNS', () => {
    const cluster = new SimulatedNodes(4, fixed);
    cluster.breakNode('n1', 'noDns');
    assertRecovers(cluster, 80);
    assert.partialDeepStrictEqual(cluster.status.failures, [{ class: 'stuck', suspectedNode: 'n1' }]);
  });

  it('is not mistaken for a node whose worker waits for a volume', () => {
    const cluster = new SimulatedNodes(4, fixed);
    cluster.hasVolumes = false;
    cluster.advance(600);
    cluster.hasVolumes = true;
    assertRecovers(cluster, 5);
    assert.deepEqual([cluster.status.attempt, cluster.status.failures], [1, undefined]);
  });

  it('is not mistaken for a node whose worker trains beside a sidecar that cannot start', () => {
    const cluster = training(6, elastic);
    const sidecar = { name: 'logs', state: { waiting: { reason: 'ImagePullBackOff' } } };
    for (const { metadata, status } of cluster.pods.list())
      cluster.change(metadata.name, { containerStatuses: [...status!.containerStatuses!, sidecar] });
    cluster.advance(600);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', attempt: 1 });
  });

  it('is not blamed for a container that cannot be created if only an older pod has run', () => {
    const cluster = training(6, fixed);
    cluster.pullSeconds = Infinity;
    cluster.kill('n1');
    const containerStatuses = [{ name: 'worker', state: { waiting: { reason: 'CreateContainerError' } } }];
    for (let second = 0; second < 500; second += 5) {
      cluster.advance(5);
      for (const name of cluster.podNames) if (!name.endsWith('-a1')) cluster.change(name, { containerStatuses });
    }
    assert.deepEqual([cluster.status.failures![0]!.class, cluster.status.avoidedNodes], ['stuck', undefined]);
  });

  it('is blamed only once if a pod of a job that has never trained hangs on every node', () => {
    const spec = { failurePolicy: { maxRestarts: 0 }, limits: { startupSeconds: 100 } };
    const cluster = new SimulatedNodes(6, { replicas: 2 }, spec);
    for (const node of ['n1', 'n2', 'n3', 'n4', 'n5']) cluster.breakNode(node, 'noSandbox');
    cluster.advance(300);
    assert.deepEqual([cluster.condition('Failed'), cluster.status.attempt], ['True MaxRestartsReached', 2]);
  });

  it('costs no restart if it kills a worker under disk pressure again, but after a checkpoint', () => {
    const cluster = training(3, { replicas: 1 });
    cluster.breakNode('n0', 'diskGone');
    cluster.advance(100);
    const checkpoint = { step: 1, time: new Date(cluster.nowMs).toISOString() };
    const metadata = { ...cluster.job!.metadata, resourceVersion: 'saved' };
    cluster.jobs.put({ ...cluster.job!, metadata, status: { ...cluster.status, checkpoint } });
    cluster.breakNode('n1', 'diskGone');
    cluster.advance(100);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', restarts: { counted: 0 } });
    assert.equal(cluster.status.failures!.filter(({ reason }) => reason === 'DiskPressure').length, 2);
  });

  it('is not left again and again if the job fits nowhere else', () => {
    const cluster = new SimulatedNodes(3, fixed);
    cluster.breakNode('n1', 'noRegistry');
    cluster.advance(600);
    assert.ok(cluster.status.attempt! <= 3);
    assert.match(cluster.status.waiting!.message, /ImagePullBackOff/);
  });
});

describe('an outage of a shared service', () => {
  for (const service of sharedServices) {
    it(`of ${service} is named, and costs neither a node, a survivor nor a restart`, () => {
      // Only a new group uses DNS.
      const restartStrategy = service === 'DNS' ? 'Recreate' : 'ReplaceFailed';
      // An elastic job without a spare node gives up a stuck worker after limits.startupSeconds.
      for (const [nodes, workers, seconds] of [
        [3, elastic, 880],
        [3, fixed, 1200],
        [5, elastic, 1200],
      ] as const) {
        const cluster = training(nodes, workers, { failurePolicy: { restartStrategy, maxRestarts: 1 } });
        cluster.outages.add(service);
        cluster.kill('n0');
        const waits = new Set<string | undefined>();
        for (let second = 0; second < seconds; second++) {
          cluster.advance(1);
          waits.add(cluster.status.waiting?.for);
        }
        assert.ok(waits.has(service), [...waits].join());
        cluster.outages.clear();
        assertRecovers(cluster, 15);
        const { avoidedNodes, restarts } = cluster.status;
        assert.deepEqual([avoidedNodes, sizesOf(cluster), restarts?.counted], [undefined, [], 1]);
        assert.equal(cluster.podNames.includes('vgg-w2-a1'), service !== 'DNS');
      }
    });
  }

  it('makes the status say how many steps are at stake', () => {
    const cluster = runningCluster();
    const checkpoint = { step: 10, path: 's3://models/vgg/step-10', time: new Date(cluster.nowMs).toISOString() };
    const report = { job: { uid: 'job-1', attempt: 1 }, totalSteps: 1000, engine: 'xla', checkpoint };
    cluster.report = { ...report, step: 490, overdueCheckpointStep: 20 };
    cluster.reconcile();
    assert.match(conditionOf(cluster.status, 'CheckpointOverdue')!.message, /Unsaved steps: 480$/);
  });

  it('does not make an elastic job give up the survivors that have its unsaved steps, and counts those steps', () => {
    const cluster = training(3, elastic);
    cluster.outages.add('Storage');
    cluster.kill('n0');
    cluster.advance(1200);
    assert.deepEqual([sizesOf(cluster), cluster.podNames.includes('vgg-w2-a1')], [[], true]);
    assert.match(conditionOf(cluster.status, 'CheckpointOverdue')!.message, /Unsaved steps: 1$/);
  });

  it('moves no worker that trains', () => {
    const cluster = training(5, fixed);
    cluster.outages.add('Storage');
    cluster.advance(2000);
    assert.partialDeepStrictEqual(cluster.status, { phase: 'Running', attempt: 1 });
  });

  it('moves a stuck worker to another node each time, and doubles its timeout', () => {
    const cluster = training(4, fixed);
    cluster.outages.add('Registry');
    cluster.kill('n1');
    cluster.advance(1000);
    const failures = cluster.status.failures!.toReversed();
    const minutesOf = (at: number) => (Date.parse(failures[at]!.time) - Date.parse(failures[at - 1]!.time)) / 60_000;
    assert.deepEqual([1, 2, 3, 4].map(minutesOf).map(Math.round), [1, 2, 4, 8]);
    assert.deepEqual(
      failures.map(({ suspectedNode }) => suspectedNode),
      [undefined, 'n1', 'n3', 'n1', 'n3'],
    );
  });

  it('does not delay the failure of a job that has never trained by more than one move', () => {
    const cluster = new SimulatedNodes(6, fixed);
    cluster.outages.add('Registry');
    cluster.advance(60 + 900 + 10);
    assert.deepEqual([cluster.condition('Failed'), cluster.status.attempt], ['True Configuration', 2]);
  });
});

describe('an outage of the registry', () => {
  it('does not replace a worker that has no other node to go to', () => {
    const cluster = training(1, { replicas: 1 });
    cluster.outages.add('Registry');
    cluster.kill('n0');
    cluster.advance(600);
    assert.partialDeepStrictEqual(cluster.status, { attempt: 2, waiting: { for: 'Registry' } });
  });

  it('does not fail a job that was running, even if the operator has not read any of its steps', () => {
    const cluster = runningCluster();
    cluster.terminate('vgg-w1-a1', 137);
    completeRestart(cluster);
    const state = { waiting: { reason: 'ErrImagePull' } };
    cluster.change('vgg-w1-a2', { containerStatuses: [{ name: 'worker', state }] });
    cluster.reconcile();
    assert.deepEqual([cluster.status.progress, cluster.status.waiting?.for], [undefined, 'Registry']);
  });
});

describe('jobs that compete', () => {
  for (const [title, spec] of Object.entries({ 'without Kueue': {}, 'in Kueue': queued })) {
    it(`keep their nodes ${title}, and one of them grows onto a node that returns`, () => {
      const first = training(4, pair, spec);
      const jobs = [first, training(first, pair, spec)];
      for (const node of ['n1', 'n3']) first.breakNode(node, 'off');
      first.advance(200);
      // Jobs that shrink at the same time may swap their nodes.
      assert.deepEqual(jobs.map((job) => job.workerNodes.join()).sort(), ['n0', 'n2']);
      const steps = jobs.map(({ step }) => step);
      first.healNode('n1');
      first.advance(600);
      const outcomes = jobs.map(
        (job, at) => `${sizesOf(job).join()} ${job.step === steps[at]! + 600 ? 'kept training' : 'paused'}`,
      );
      assert.deepEqual(outcomes.sort(), ['1 kept training', '1,2 paused']);
      assert.ok(jobs.every((job) => job.status.phase === 'Running'));
    });
  }

  it('both grow if they get a node at the same moment', () => {
    const first = training(4, pair);
    const jobs = [first, training(first, pair)];
    for (const node of ['n1', 'n2']) first.breakNode(node, 'off');
    first.advance(200);
    for (const node of ['n1', 'n2']) first.healNode(node);
    first.advance(200);
    assert.deepEqual(jobs.map(sizesOf), [
      [1, 2],
      [1, 2],
    ]);
  });

  it('hold back their standby pods while another job shrinks, and then create them again', () => {
    const first = training(5, pair);
    const second = training(first, elastic);
    first.breakNode('n1', 'off');
    first.advance(200);
    assert.ok(first.pods.list().some(isStandby));
    first.breakNode('n2', 'off');
    first.advance(200);
    assert.deepEqual([first.workerNodes, second.workerNodes], [['n0'], ['n3', 'n4']]);
    assert.deepEqual([sizesOf(first), sizesOf(second)], [[1], [2]]);
    assert.ok(first.pods.list().some(isStandby));
  });

  it('hold back their standby pods for a limited time, however long the pods of the other job terminate', () => {
    const first = training(5, pair);
    const second = training(first, { ...elastic, template: { spec: { terminationGracePeriodSeconds: 86_400 } } });
    first.breakNode('n1', 'off');
    first.advance(200);
    second.ignoresSigterm = true;
    first.breakNode('n2', 'off');
    first.advance(200);
    assert.ok(!first.pods.list().some(isStandby));
    first.advance(600);
    assert.deepEqual([second.status.waiting?.for, first.pods.list().some(isStandby)], ['Pod', true]);
  });

  it('do not grow during an outage of the storage', () => {
    const job = training(2, pair);
    job.breakNode('n1', 'off');
    job.advance(200);
    job.outages.add('Storage');
    job.healNode('n1');
    job.advance(400);
    assert.deepEqual([sizesOf(job), job.status.phase], [[1], 'Running']);
  });

  it('continue on what they get if another pod takes a node in a resize, and wait longer before they grow again', () => {
    const job = training(3, elastic);
    job.breakNode('n0', 'off');
    job.advance(200);
    const rival = new SimulatedNodes(job, { replicas: 1 });
    const secondsUntilGrowth = () => {
      const { attempt } = job.status;
      let seconds = 0;
      for (; job.status.attempt === attempt && seconds < 1000; seconds++) job.advance(1);
      return seconds;
    };
    job.healNode('n0');
    const firstSeconds = secondsUntilGrowth();
    job.advance(100);
    assert.deepEqual([job.workerNodes.length, job.status.phase, rival.status.phase], [2, 'Running', 'Running']);
    rival.edit({ suspend: true });
    assert.ok(secondsUntilGrowth() >= firstSeconds + 55);
    job.advance(100);
    assert.deepEqual([job.workerNodes.length, job.status.restarts?.counted], [3, 0]);
  });
});
