//! Converts the responses of publishers' services to readings, or to the files of presets. The node downloads them.

pub mod airnow;
pub mod openaq;
pub mod rows;
pub mod sensor_community;
pub mod site_ids;
