def documented_difference(sql, ours, theirs, values):
    return None
