import {
  opens,
  type ChatState,
  type SearchHit,
  type SearchOptions,
  type TitleResult,
} from "@quorate/sdk";
import { useEffect, useState } from "preact/hooks";
import { count, month, recent } from "../../lib/format.ts";
import { dateOf, gist, hasSpoiler } from "../../lib/reading.ts";
import { regionOf, regionsOf } from "../../lib/regions.ts";
import { onChange } from "../../state/changes.ts";
import { monthWithin } from "../../state/dates.ts";
import { chats, useSummary } from "../../state/inbox.ts";
import { chatHref, hitDates, route } from "../../state/route.ts";
import { me } from "../../state/session.ts";
import { Avatar } from "../../ui/Avatar.tsx";
import { Problem, useLoad } from "../../ui/hooks.tsx";
import { VirtualList } from "../../ui/VirtualList.tsx";
import { Sender } from "../chat/Content.tsx";
import { OpenButton } from "../chat/OldDates.tsx";

export interface Query {
  words: string;
  /** Limits the search to one chat. */
  chat?: string | undefined;
  limit?: number;
  includeHomes?: string[];
  timeoutMs?: number;
  old?: SearchOptions["old"];
}

const FIRST_HITS = 50;
const MAX_HITS = 800;
const LONG_SEARCH_MS = 10 * 60_000;
const YEAR_MS = 365 * 24 * 3_600_000;

export function SearchResults({
  query,
  setQuery,
}: {
  query: Query;
  setQuery: (query: Query) => void;
}) {
  const { words, chat, limit = FIRST_HITS, includeHomes, timeoutMs, old } = query;
  const search = useLoad(
    async (signal) => ({
      query,
      ...(await me().search(words, {
        chats: chat ? [chat] : undefined,
        limit,
        includeHomes,
        timeoutMs,
        old,
        signal,
      })),
    }),
    [query],
  );
  const result = search.value?.query === query ? search.value : undefined;

  const titles = useLoad(
    async (signal) =>
      chat ? undefined : { words, ...(await me().searchTitles(words, { signal })) },
    [query],
  );
  const byTitle = !chat && titles.value?.words === words ? titles.value : undefined;
  const titleHits = byTitle?.hits.filter((hit) => chats.value?.has(hit.chat)) ?? [];

  // A hit is a copy of its message, so it has to go when the message is deleted or edited.
  const [gone, setGone] = useState<{ chat: string | undefined; ranges: [number, number][] }[]>([]);
  useEffect(() => {
    setGone([]);
    const drop = (chat: string | undefined, ranges: [number, number][]) =>
      setGone((all) => [...all, { chat, ranges }]);
    return onChange((change) => {
      if (change.type === "deleted") drop(change.chat, change.ranges);
      if (change.type === "reset") drop(change.chat, [[0, Infinity]]);
      if (change.type === "edited") drop(change.chat, [[change.id, change.id]]);
      if (change.type === "message" && change.message.revision)
        drop(change.chat, [[change.message.id, change.message.id]]);
    });
  }, [query]);
  const hits = result?.hits.filter(
    ({ message: { chat, id } }) =>
      chats.value?.has(chat) &&
      !gone.some(
        (drop) => (drop.chat ?? chat) === chat && drop.ranges.some(([a, b]) => a <= id && id <= b),
      ),
  );

  // The device counts the years, and the first click fixes the chats.
  const searched = old ?? { fromMs: Date.now(), toMs: Date.now(), chats: result?.older ?? [] };
  const further = { ...searched, fromMs: searched.fromMs - YEAR_MS };

  const items = [...titleHits, ...(hits ?? [])];
  const open = route.value.chat;
  const edited = result?.skipped.filter(({ code }) => code === "revision_mismatch").length ?? 0;
  const failed = (result?.skipped.length ?? 0) - edited;
  return (
    <>
      <div class="search-status">
        <p role="status" class="grow">
          {hits ? `Found ${count(hits.length, "message")}.` : !search.error && "Searching…"}
          {result && !result.complete && " There may be more."}
          {titleHits.length > 0 && ` Found ${count(titleHits.length, "chat")} by title.`}
          {!!byTitle?.unsearched && ` Left out ${count(byTitle.unsearched, "title")}.`}
          {failed > 0 && ` ${count(failed, "chat")} could not be searched.`}
          {edited > 0 && ` Messages in ${count(edited, "chat")} were edited during the search.`}
          {!!result?.missingHomes.length &&
            ` Chats in ${regionsOf(result.missingHomes)} could not be searched.`}
          {!!result?.unusedHomes.length &&
            ` Left out the chats of ${regionsOf(result.unusedHomes.map((home) => ({ home })))}, which you have not used on this device. A search shows your words to its server.`}
        </p>
        {result && result.hits.length >= limit && limit < MAX_HITS && (
          <button class="button quiet" onClick={() => setQuery({ ...query, limit: limit * 4 })}>
            Find more
          </button>
        )}
        {result &&
          result.hits.length < limit &&
          result.older.some((id) => further.chats.includes(id)) && (
            <p>
              <OpenButton
                label={`Search back to ${month(further.fromMs)}`}
                chat={chat}
                open={() => setQuery({ ...query, old: further })}
              />{" "}
              This opens that time of {count(further.chats.length, "chat")} to the server.
            </p>
          )}
        {byTitle?.more && (
          <p>
            <button class="link" onClick={titles.reload}>
              Search more titles
            </button>{" "}
            This opens more chats to the server.
          </p>
        )}
        {edited > 0 && (
          <button class="button quiet" onClick={() => setQuery({ ...query })}>
            Search again
          </button>
        )}
        {!timeoutMs && result?.skipped.some(({ code }) => code === "home_slow") && (
          <button
            class="button quiet"
            onClick={() => setQuery({ ...query, timeoutMs: LONG_SEARCH_MS })}
          >
            Search longer
          </button>
        )}
        {result?.unusedHomes.map((home) => (
          <button
            key={home}
            class="button quiet"
            onClick={() => setQuery({ ...query, includeHomes: [home] })}
          >
            Always search {regionOf(home)}
          </button>
        ))}
        {(chat ?? open) && (
          <button
            class="button quiet"
            onClick={() => setQuery({ words, chat: chat ? undefined : open })}
          >
            {chat ? "In all chats" : "In this chat"}
          </button>
        )}
        <Problem error={search.error ?? titles.error} />
      </div>
      {items.length > 0 && (
        <VirtualList
          label="Search results"
          items={items}
          keyOf={(hit) => ("message" in hit ? `${hit.message.chat}/${hit.message.id}` : hit.chat)}
        >
          {(hit) =>
            "message" in hit ? (
              <Hit hit={hit} old={old} chat={chats.value!.get(hit.message.chat)!} />
            ) : (
              <TitleHit hit={hit} chat={chats.value!.get(hit.chat)!} />
            )
          }
        </VirtualList>
      )}
    </>
  );
}

function TitleHit({ hit, chat }: { hit: TitleResult["hits"][0]; chat: ChatState }) {
  const current = route.value.chat === chat.id && route.value.message === undefined;
  return (
    <a class="chat-row" href={chatHref(chat.id)} aria-current={current && "page"}>
      <Avatar id={chat.partner ?? chat.id} name={hit.title} />
      <b class="title">
        <bdi>{hit.excerpt.map(({ text, match }) => (match ? <mark>{text}</mark> : text))}</bdi>
      </b>
      <small class="when">{chat.lastMs > 0 && recent(chat.lastMs)}</small>
      <span class="preview">Chat</span>
    </a>
  );
}

function Hit({
  hit: { message, excerpt },
  chat,
  old,
}: {
  hit: SearchHit;
  chat: ChatState;
  old: Query["old"];
}) {
  const { title } = useSummary(chat);
  const current = route.value.chat === chat.id && route.value.message === message.id;
  return (
    <a
      class="chat-row"
      href={chatHref(chat.id, message.id)}
      aria-current={current && "page"}
      onClick={() => {
        const { keyMs } = message;
        if (old?.chats.includes(chat.id) && keyMs && opens(old, keyMs))
          hitDates.value = { ...monthWithin(old, keyMs), chat: chat.id };
        // The address stays the same, but the reader may have scrolled away.
        if (current) route.value = { ...route.value };
      }}
    >
      <Avatar id={chat.partner ?? chat.id} name={title} />
      <b class="title">
        <bdi>{title}</bdi>
      </b>
      <small class="when">{recent(dateOf(message) ?? message.sentMs)}</small>
      <span class="preview lines">
        <Sender message={message} short />:{" "}
        <bdi>
          {hasSpoiler(message)
            ? gist(message)
            : excerpt.map(({ text, match }, index) =>
                match ? (
                  <mark>{text}</mark>
                ) : index === 0 && text.length > 24 ? (
                  `…${[...text].slice(-20).join("")}`
                ) : (
                  text
                ),
              )}
        </bdi>
      </span>
    </a>
  );
}
