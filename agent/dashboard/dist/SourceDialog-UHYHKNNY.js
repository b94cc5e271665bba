import{f as o}from"/assets/chunk-FDRCGLWX.js";import"/assets/chunk-5AFWQT5N.js";import"/assets/chunk-APITK5RF.js";import"/assets/chunk-FMO3XYYU.js";export{o as SourceDialog};
