import { Component, createRef, type ComponentChildren } from "preact";

/** Where the reader is. Distances are in heights of the screen. */
export interface Position {
  above: number;
  below: number;
  atEnd: boolean;
  /** The `data-id` of the last row that has come into view. */
  lastSeen: number | undefined;
}

/** A row to scroll to, or the end. Each new object is followed once. */
export type Target = { id: number; align: "start" | "center" } | { id?: undefined };

interface Props {
  /** Whether the last row is the newest that exists. Only then the view follows new rows. */
  live: boolean;
  target: Target | undefined;
  onMove: (position: Position) => void;
  /** The user scrolls up. No `scroll` event counts, because layout causes those, too. */
  onUpwards: () => void;
  children: ComponentChildren;
}

const END_SLACK_PX = 32;

/** Finds the first row from which on `holds` is true. Measuring all rows in each frame is slow. */
function bisect(rows: HTMLElement[], holds: (row: HTMLElement) => boolean): number {
  let [low, high] = [0, rows.length];
  while (low < high) {
    const middle = (low + high) >> 1;
    if (holds(rows[middle]!)) high = middle;
    else low = middle + 1;
  }
  return low;
}

/** Returns a row's distance from the top of the content. `offsetTop` would round it. */
function exactTopPx(row: HTMLElement, view: HTMLElement): number {
  return row.getBoundingClientRect().top - view.getBoundingClientRect().top + view.scrollTop;
}

/**
 * Scrolls rows of any height, and keeps the visible ones in place while others are added, removed or resized.
 *
 * Rows have the attribute `data-id`. CSS scroll anchoring cannot do this: it is off at the very top, and Safari lacks it.
 */
export class Scroller extends Component<Props> {
  private view = createRef<HTMLDivElement>();
  private observer = new ResizeObserver(() => this.restore());
  /** The visible rows, each with its distance from the top of the view. */
  private anchors: [HTMLElement, number][] = [];
  private anchoredAtPx = 0;
  private anchoredAtFirst = false;
  private following = false;
  private reached: Target | undefined;
  private touchedAtPx = 0;

  override componentDidMount() {
    this.observer.observe(this.view.current!);
    this.observer.observe(this.view.current!.firstElementChild!);
    // Other listeners than passive ones would make scrolling wait for the page.
    const [view, passive] = [this.view.current!, { passive: true }];
    const touchPx = (event: TouchEvent) => event.touches[0]!.clientY;
    view.addEventListener("wheel", (event) => event.deltaY < 0 && this.onUpwards(event), passive);
    view.addEventListener("touchstart", (event) => (this.touchedAtPx = touchPx(event)), passive);
    view.addEventListener(
      "touchmove",
      (event) => touchPx(event) > this.touchedAtPx && this.onUpwards(event),
      passive,
    );
    this.restore();
  }

  override componentWillUnmount() {
    this.observer.disconnect();
  }

  override getSnapshotBeforeUpdate(before: Props) {
    // The browser can have scrolled without having sent the event yet.
    if (this.view.current!.scrollTop !== this.anchoredAtPx) this.remember(before.live);
  }

  override componentDidUpdate() {
    this.restore();
  }

  /** `remainderPx` is the fraction of a pixel that the last correction could not scroll. The next one makes up for it. */
  private remember(live: boolean, remainderPx = 0) {
    const view = this.view.current!;
    const top = (this.anchoredAtPx = view.scrollTop);
    this.following = live && view.scrollHeight - top - view.clientHeight < END_SLACK_PX;
    const rows = [...view.querySelectorAll<HTMLElement>("[data-id]")];
    const first = bisect(rows, (row) => row.offsetTop + row.offsetHeight > top);
    const end = bisect(rows, (row) => row.offsetTop >= top + view.clientHeight);
    this.anchors = rows
      .slice(first, end)
      .map((row) => [row, exactTopPx(row, view) - top - remainderPx]);
    this.anchoredAtFirst = first === 0;
  }

  private restore() {
    const view = this.view.current!;
    const { target } = this.props;
    let top = view.scrollTop;
    let remainderPx = 0;
    if (target && target !== this.reached) {
      this.reached = target;
      const row =
        target.id !== undefined && view.querySelector<HTMLElement>(`[data-id="${target.id}"]`);
      const centred =
        row && target.align === "center" ? (view.clientHeight - row.offsetHeight) / 2 : 0;
      top = row ? row.offsetTop - Math.max(56, centred) : view.scrollHeight;
    } else if (this.following) {
      top = view.scrollHeight;
    } else {
      // The second row is steadier than the first, which can lose its sender's name when earlier rows arrive.
      const kept = this.anchors.filter(([row]) => row.isConnected);
      const anchor = this.anchoredAtFirst ? (kept[1] ?? kept[0]) : kept[0];
      const movedPx = anchor ? exactTopPx(anchor[0], view) - anchor[1] - this.anchoredAtPx : 0;
      remainderPx = movedPx - Math.round(movedPx);
      if (Math.round(movedPx)) top = this.anchoredAtPx + Math.round(movedPx);
    }
    // Setting the position stops a running scroll, so it is set only if it changes.
    if (top !== view.scrollTop) view.scrollTop = top;
    this.report(remainderPx);
  }

  private report(remainderPx = 0) {
    const { scrollTop, scrollHeight, clientHeight } = this.view.current!;
    if (!clientHeight) return;
    this.remember(this.props.live, remainderPx);
    const last = this.anchors.at(-1)?.[0].dataset.id;
    this.props.onMove({
      above: scrollTop / clientHeight,
      below: (scrollHeight - scrollTop - clientHeight) / clientHeight,
      atEnd: this.following,
      lastSeen: last === undefined ? undefined : Number(last),
    });
  }

  private onScroll = () => {
    if (this.view.current!.scrollTop !== this.anchoredAtPx) this.report();
  };

  private onUpwards({ isTrusted, ctrlKey }: WheelEvent | TouchEvent | KeyboardEvent) {
    if (isTrusted && !ctrlKey) this.props.onUpwards();
  }

  override render() {
    return (
      <div
        ref={this.view}
        class="scroller"
        role="region"
        aria-label="Messages"
        tabIndex={0}
        onScroll={this.onScroll}
        onKeyDown={(event) => event.key === "PageUp" && !event.repeat && this.onUpwards(event)}
      >
        <div class="scroller-content">{this.props.children}</div>
      </div>
    );
  }
}
