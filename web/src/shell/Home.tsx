// Chooses the first page of a single node: the map if there are readings of the air, and otherwise the place to add some.

import { useEffect } from "preact/hooks";
import { hasAccessToken } from "../api/http";
import { networksOf, rowsOf } from "../api/networks";
import { useTables } from "../api/tables";
import { href, replaceHash } from "../lib/router";
import { Loading } from "../ui/content";

export function Home() {
  const { data, error } = useTables();
  useEffect(() => {
    if (!data && !error) return;
    const [largest] = networksOf(data ?? []).sort((a, b) => rowsOf(b) - rowsOf(a));
    // Only people have access tokens on a new node, which `overlay init` has set up for sensors.
    const isNewNetwork = hasAccessToken.value && data?.every((table) => rowsOf(table) === 0);
    replaceHash("", largest ? href("air", { table: largest.name }) : href(isNewNetwork ? "sensors" : "tables"));
  }, [data, error]);
  return <Loading />;
}
