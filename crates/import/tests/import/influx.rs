//! InfluxDB's formats. `tests/collectors/test_moving.py` tests the import of line protocol.

use super::*;

#[test]
fn annotated_tables_are_matched_by_their_headers() {
    let text = "#group,false,false,true\r\n#datatype,string,long,string\r\n#default,_result,,north\r\n\
                ,result,_value,site\r\n,,1,\r\n,,2,\"a\n#group,b\"\r\n,,3\r\n\r\n\
                #datatype,string,long,string\r\n,site,_value,result\r\n,south,4,mean\r\n";
    let prepared = import(text, "");
    assert_eq!(columns(&prepared), "result VARCHAR, _value BIGINT, site VARCHAR");
    let mut rows = rows(&prepared);
    rows.sort();
    assert_eq!(rows, ["_result|1|north", "_result|2|a\n#group,b", "mean|4|south"]);
    assert_eq!(rejects(&prepared), [(8, "")]);
}

#[test]
fn time_of_a_point_is_preferred_to_that_of_the_query() {
    let text = "#default,,\n,_start,_time\n,2024-03-01T00:00:00Z,2024-03-01T10:00:00Z\n";
    assert_eq!(import(text, "").report.time.as_deref(), Some("_time"));
}

#[test]
fn result_of_a_failed_query_is_an_error() {
    let text = "#datatype,long\n,_value\n,1\n\n#datatype,string,string\n,error,reference\n,out of memory,\n";
    assert!(failure(text, &options("")).message.contains("line 6"));
}

#[test]
fn line_protocol_is_not_stored_as_text() {
    for text in ["air,site=a v=1 1\n", "damaged\nair v=1\nair v=2\n", "# DDL\nCREATE DATABASE a\n"] {
        assert!(failure(text, &options("")).message.contains("line protocol"), "{text}");
    }
    assert_eq!(import("Station id=7\nn,m\n1,2\n3,4\n", "").report.rows_accepted, 2);
}
