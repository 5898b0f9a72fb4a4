"""The server's side of views: it keeps the results of queries current for client agents."""
