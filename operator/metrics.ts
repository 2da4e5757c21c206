import { Counter, collectDefaultMetrics, Gauge, Histogram, Registry } from 'prom-client';
import { type RunnerObserver, reconcileResults } from './kube/runner.ts';

const buckets = [0.001, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10, 30, 60];

/** Operator metrics. The names follow controller-runtime, so existing dashboards are easy to adapt. */
export class OperatorMetrics {
  readonly registry = new Registry();
  readonly #reconciles = this.#counter(
    'hayate_controller_reconcile_total',
    'Reconciles by result: success, requeue_after, error.',
    'controller',
    'result',
  );
  readonly #errors = this.#counter(
    'hayate_controller_reconcile_errors_total',
    'Reconciles that failed and will be retried.',
    'controller',
  );
  readonly #seconds = new Histogram({
    name: 'hayate_controller_reconcile_time_seconds',
    help: 'Duration of a reconcile.',
    labelNames: ['controller'],
    buckets,
    registers: [this.registry],
  });
  readonly #active = new Gauge({
    name: 'hayate_controller_active_workers',
    help: 'Reconciles in progress.',
    labelNames: ['controller'],
    registers: [this.registry],
  });
  readonly #adds = this.#counter('hayate_workqueue_adds_total', 'Keys added to the queue.', 'name');
  readonly #retries = this.#counter('hayate_workqueue_retries_total', 'Keys requeued after a failure.', 'name');
  readonly #requests = this.#counter(
    'hayate_rest_client_requests_total',
    'Requests to the API server. Code 0 means no response.',
    'method',
    'code',
  );
  readonly #rounds = this.#counter(
    'hayate_reflector_rounds_total',
    'Lists, watches and expired resource versions (gone) per cached resource.',
    'resource',
    'kind',
  );

  #counter<Label extends string>(name: string, help: string, ...labelNames: Label[]): Counter<Label> {
    return new Counter({ name, help, labelNames, registers: [this.registry] });
  }

  /** Registers process metrics (memory, CPU, event loop). Call once per process. */
  watchProcess(): void {
    collectDefaultMetrics({ register: this.registry });
    // Remove the gauges whose names end in _total, because Prometheus reserves that suffix for counters.
    for (const kind of ['handles', 'requests', 'resources']) {
      this.registry.removeSingleMetric(`nodejs_active_${kind}_total`);
    }
  }

  request(method: string, code: number): void {
    this.#requests.inc({ method, code: String(code) });
  }

  round(resource: string, kind: 'list' | 'watch' | 'gone'): void {
    this.#rounds.inc({ resource, kind });
  }

  /** Registers the leader gauge, which is evaluated on each scrape. */
  watchLeadership(leads: () => boolean): void {
    const gauge: Gauge = new Gauge({
      name: 'hayate_leader',
      help: '1 on the leader, 0 on standby replicas.',
      registers: [this.registry],
      collect: () => gauge.set(leads() ? 1 : 0),
    });
  }

  watchQueue(name: string, depth: () => number): void {
    const gauge: Gauge<'name'> = new Gauge({
      name: 'hayate_workqueue_depth',
      help: 'Keys waiting in the work queue.',
      labelNames: ['name'],
      registers: [this.registry],
      collect: () => gauge.set({ name }, depth()),
    });
  }

  observer(controller: string, onFailure: (key: string, error: unknown) => void): RunnerObserver {
    // Initialize counters to 0. Otherwise Prometheus would miss their first increase.
    for (const result of reconcileResults) this.#reconciles.inc({ controller, result }, 0);
    this.#errors.inc({ controller }, 0);
    this.#adds.inc({ name: controller }, 0);
    this.#retries.inc({ name: controller }, 0);
    return {
      reconciled: (result, seconds) => {
        this.#reconciles.inc({ controller, result });
        this.#seconds.observe({ controller }, seconds);
      },
      added: () => this.#adds.inc({ name: controller }),
      retried: () => this.#retries.inc({ name: controller }),
      active: (change) => this.#active.inc({ controller }, change),
      failed: (key, error) => {
        this.#errors.inc({ controller });
        onFailure(key, error);
      },
    };
  }
}
