export class ByteMeter {
  live = 0;
  peak = 0;
  /** The size of each tracked buffer, so that callers can free a buffer without knowing its size. */
  readonly tracked = new Map<object, number>();

  track(buffer: object, bytes: number): void {
    this.tracked.set(buffer, bytes);
    this.allocate(bytes);
  }

  untrack(buffer: object): void {
    this.release(this.tracked.get(buffer) ?? 0);
    this.tracked.delete(buffer);
  }

  allocate(bytes: number): void {
    this.live += bytes;
    if (this.live > this.peak) this.peak = this.live;
  }

  /** Records scratch memory that exists only while a kernel runs. */
  recordScratch(bytes: number): void {
    this.allocate(bytes);
    this.release(bytes);
  }

  release(bytes: number): void {
    this.live -= bytes;
  }
}
