import type { IdentifiedBuild } from '../../compile/summary.ts';
import { type ComputeHandlers, ComputeLink } from '../compute/link.ts';
import type { Context } from '../context.ts';
import { withMemoryCache } from './executables.ts';

/** A compute thread that builds the model before its attempt is known. Its events are queued until {@link attach}. */
export class EarlyBuild {
  readonly compute: ComputeLink;
  readonly building: Promise<IdentifiedBuild>;
  readonly #attached = Promise.withResolvers<Required<ComputeHandlers>>();
  #handlers: ComputeHandlers | undefined;

  /** @param executables see `Retained` */
  constructor({ config, engine, settings }: Context, executables: Map<string, Uint8Array>) {
    const { promise } = this.#attached;
    const deliver = (event: (handlers: ComputeHandlers) => void) =>
      this.#handlers ? event(this.#handlers) : void promise.then(event);
    this.compute = new ComputeLink(new URL('../compute/thread.ts', import.meta.url), {
      store: withMemoryCache(
        executables,
        promise.then(({ store }) => store),
      ),
      pinRevision: async (revision, proposed) => await (await promise).pinRevision(revision, proposed),
      describeFolder: async (name) => await (await promise).describeFolder(name),
      onReport: (report) => deliver(({ onReport }) => onReport(report)),
      onFailure: (error) => deliver(({ onFailure }) => onFailure(error)),
      flush: () => this.#handlers?.flush?.(),
    });
    this.building = this.compute.build(config, engine, settings);
  }

  attach(handlers: Required<ComputeHandlers>): void {
    this.#handlers = handlers;
    this.#attached.resolve(handlers);
  }
}
