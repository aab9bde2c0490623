"""LangChain keeps a vector store and a chat history."""

import sys

from langchain_core.embeddings import Embeddings
from langchain_redis import RedisChatMessageHistory, RedisVectorStore

from applications import work
from applications.search import embed

TURNS = 250 * work.SCALE


class Model(Embeddings):
    def embed_documents(self, texts: list[str]) -> list[list[float]]:
        return list(map(embed, texts))

    def embed_query(self, text: str) -> list[float]:
        return embed(text)


def main() -> None:
    store = RedisVectorStore(Model(), redis_url=work.URL, index_name="passages")
    # The history reads FT.INFO only in the form of RESP2, whatever the server.
    histories = [RedisChatMessageHistory(f"chat-{each}", redis_url=work.URL, protocol=2) for each in range(10)]
    for turn in range(TURNS):
        store.add_texts([text := f"passage {turn}"])
        if (found := store.similarity_search(text, k=2)[0].page_content) != text:
            sys.exit(f"the search for {text!r} found {found!r}")
        (history := histories[turn % 10]).add_user_message(text)
        if (said := [each.content for each in history.messages]) != [
            f"passage {each}" for each in range(turn % 10, turn + 1, 10)
        ]:
            sys.exit(f"after turn {turn}, a history has {said}")
        if turn == 30:
            work.announce()
    print(f"{TURNS} passages and messages were found at once")
